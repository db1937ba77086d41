"""Measure the CPU time of `ffd submit` with a snapshot of 5,000 files, against 0.10.0, which checked no programs.

The time covers the command, the daemon and the children of both. The task waits for a GPU, so nothing is unpacked. The
releases take turns, and one file changes before each submission. `snapshot_submission 5` runs 5 rounds, and
`against=DIR` takes the earlier release from a checkout.
"""

import os
import resource
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench.daemon import scratch
from bench.saved_state import FFD, ROOT, unpack_source
from bench.table import show, verdict

RELEASE_0_10_0 = "d8615f0f"
FILES_COUNT = 5_000
TARGET_RATIO = 1.1
FUNCTION = "def step_{0}(batch):\n    return [value * {0} for value in batch]\n\n\n"
WORKFLOW = "code: .\ntasks:\n  train:\n    resources: {gpus: 1}\n    run: python3 train.py --config a.yaml\n"


class Release:
    """A daemon of one release, whose only GPU is taken."""

    def __init__(self, source: Path, home: Path, project: Path) -> None:
        home.mkdir(mode=0o700)
        self.project = project
        self._env = {
            "HOME": str(home),
            "XDG_RUNTIME_DIR": str(home),
            "PATH": f"{Path(sys.executable).parent}:{os.defpath}",
            "PYTHONPATH": str(source),
            "PYTHONPYCACHEPREFIX": str(home / "bytecode"),
        }
        started = self.ffd("daemon", "start", "--pretend", "1x1:H100")
        self._pid = int(started.partition("(process ")[2].partition(")")[0])
        self.ffd("submit", "--gpus", "1", "--", "sleep", "900")

    def ffd(self, *words: str) -> str:
        options = {"stdin": subprocess.DEVNULL, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.check_output([*FFD, *words], cwd=self.project, env=self._env, **options)

    def cpu_s(self) -> float:
        fields = Path(f"/proc/{self._pid}/stat").read_text().rpartition(")")[2].split()
        commands = resource.getrusage(resource.RUSAGE_CHILDREN)
        return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK") + commands.ru_utime + commands.ru_stime

    def submission_s(self) -> float:
        (self.project / "a.yaml").write_text(f"seed: {os.urandom(8).hex()}")
        began_s = self.cpu_s()
        self.ffd("submit", "train.yaml")
        return self.cpu_s() - began_s

    def stop(self) -> None:
        unfinished = self.ffd("ls", "-o", "name", "--state", "waiting", "--state", "running")
        for handle in unfinished.split():  # The newest comes first, so no waiting task starts.
            self.ffd("cancel", handle)
        self.ffd("daemon", "stop")


def write_project(project: Path) -> None:
    for number in range(FILES_COUNT - 2):
        path = project / f"package_{number // 100}/module_{number}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("".join(FUNCTION.format(number + step) for step in range(30)))
    (project / "train.py").write_text("".join(map(FUNCTION.format, range(250))))
    (project / "train.yaml").write_text(WORKFLOW)


def main(*arguments: str) -> None:
    rounds_count = next((int(each) for each in arguments if each.isdecimal()), 15)
    checkout = next((each.removeprefix("against=") for each in arguments if each.startswith("against=")), "")
    with scratch() as directory, ExitStack() as stack:
        project = Path(directory, "project")
        write_project(project)
        earlier = Path(checkout) if checkout else unpack_source(RELEASE_0_10_0, Path(directory, "source"))
        releases = []
        for name, source in (("old", earlier), ("new", ROOT)):
            releases.append(Release(source, Path(directory, name), project))
            stack.callback(releases[-1].stop)
        pairs = [[release.submission_s() for release in releases] for _ in range(1 + rounds_count)]
    del pairs[0]  # The first round warms up.
    old_s, new_s = map(median, zip(*pairs, strict=True))
    ratios = [new / old for old, new in pairs]
    remark = f"{median(ratios):.2f} times ({min(ratios):.2f} to {max(ratios):.2f}), "
    remark += verdict(median(ratios), TARGET_RATIO, less=True)
    show([("ffd submit", f"{1000 * new_s:.0f} ms against {1000 * old_s:.0f} ms", remark)])
