"""Measure the CPU time of `ffd submit` without `code`, against 0.11.0, which did not store the source files.

The time covers the command, the daemon and the children of both. The task waits for a GPU. Each round takes a new
directory, and one file changes before the second submission. `source_submission 3` runs 3 rounds, and `against=DIR`
takes the earlier release from a checkout.
"""

import os
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench.daemon import scratch
from bench.saved_state import ROOT, unpack_source
from bench.snapshot_submission import Release, write_project
from bench.table import show, verdict

RELEASE_0_11_0 = "57aa26e"
WORKFLOW = "tasks:\n  train:\n    resources: {gpus: 1}\n    run: python3 train.py --config a.yaml\n"
TARGETS_S = {"first": 0.3, "second": 0.05}
SHARD_BYTES = 10 << 30


def write_home(home: Path) -> None:
    """Write a home directory with a project, an environment, 200 GiB of sparse shards and 60,000 small files."""
    for number in range(20):
        (home / "shards").mkdir(parents=True, exist_ok=True)
        with open(home / f"shards/{number}.tar", "wb") as shard:
            shard.truncate(SHARD_BYTES)
    layouts = {"images/{0}/{1}.jpg": 200, "labels/{0}-{1}.yaml": 50, "env/lib/{0}/m{1}.py": 50, "code/{0}/m{1}.py": 2}
    for pattern, directories_count in layouts.items():
        for number in range(directories_count * 200):
            path = home / pattern.format(*divmod(number, 200))
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(f"# {number}")
    (home / "env/pyvenv.cfg").touch()
    (home / "train.py").touch()


def measure(releases: list[Release], project: Path, write: Callable[[Path], None], rounds_count: int) -> None:
    write(project)
    (project / "train.yaml").write_text(WORKFLOW)
    times: dict[str, list[list[float]]] = {name: [] for name in TARGETS_S}
    for number in range(rounds_count):
        project = project.rename(project.with_suffix(f".{number}"))
        for release in releases:
            release.project = project
        for pairs in times.values():
            pairs.append([release.submission_s() for release in releases])
    for name, pairs in times.items():
        old_s, new_s = map(median, zip(*pairs, strict=True))
        added_s = median(new - old for old, new in pairs)
        remark = f"{1000 * added_s:+.0f} ms, {verdict(added_s, TARGETS_S[name], less=True)}"
        show([(f"{project.stem}, {name}", f"{1000 * new_s:.0f} ms against {1000 * old_s:.0f} ms", remark)])


def main(*arguments: str) -> None:
    rounds_count = next((int(each) for each in arguments if each.isdecimal()), 9)
    checkout = next((each.removeprefix("against=") for each in arguments if each.startswith("against=")), "")
    with scratch() as directory, ExitStack() as stack:
        empty = Path(directory, "empty")
        os.mkdir(empty)
        (empty / "train.yaml").write_text(WORKFLOW)
        earlier = Path(checkout) if checkout else unpack_source(RELEASE_0_11_0, Path(directory, "source"))
        releases = []
        for name, source in (("old", earlier), ("new", ROOT)):
            releases.append(Release(source, Path(directory, name), empty))
            stack.callback(releases[-1].stop)
            releases[-1].submission_s()  # This warms up.
        measure(releases, Path(directory, "5,000 source files"), write_project, rounds_count)
        measure(releases, Path(directory, "home directory"), write_home, rounds_count)
