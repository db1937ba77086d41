"""The artifact wrapper continues from the records that the shell wrapper of 0.12.0 left.

Each seed is a history of attempts at one path. It runs once with 0.12.0 alone, and once with an upgrade at a random
point. Both must report the same, and leave the same files. 0.12.0 moves no files in these histories.
"""

import json
import os
import random
import re
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

import pytest
from support.conformance.artifact_wrapper import wrapped
from support.conformance.runtime_worlds import A, launch_of
from support.e2e.releases import unpack_release

from ffd.daemon.backend.disk_usage import stored_directories
from ffd.portable.checksums import prune_records
from ffd.portable.report_lines import split_report

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

OLD_COMMAND = """
import json, sys
from ffd.core.effects import ArtifactDirectory
from ffd.plugins._runtime.shell_wrapper.artifacts import WrapperOptions, wrap_with_artifacts
for line in sys.stdin:
    script, directories, fields = json.loads(line)
    directories = {name: ArtifactDirectory(*each) for name, each in directories.items()}
    options = WrapperOptions(directories=directories, **fields)
    print(json.dumps(wrap_with_artifacts(["/bin/sh", "-c", script], {"out": "out"}, 0, options=options)), flush=True)
"""
# Each script removes a file before it writes it, because 0.12.0 could see an emptied file only on the local runtime.
DIRECTORY_SCRIPTS = (
    'mkdir -p out/sub; for f in a b \'sub/c d\'; do rm -f "out/$f"; echo $TEXT > "out/$f"; done',
    "mkdir -p out; rm -f out/a; echo $TEXT > out/a",
    "mkdir -p out; echo $TEXT >> out/rows",
    "mkdir -p out; rm -f out/part-$FFD_ITEM; echo $TEXT > out/part-$FFD_ITEM",
    "mkdir -p out",
)
FILE_SCRIPTS = ("rm -f out; echo $TEXT > out", "echo $TEXT >> out", "[ -e out ] || echo $TEXT > out")


class Attempt(NamedTuple):
    script: str
    work: str
    directories: dict[str, list[str]]
    sharing_group: str
    env: dict[str, str]


def draw_history(seed: int) -> list[Attempt]:
    choice = random.Random(seed).choice
    scripts, items_count = choice([(DIRECTORY_SCRIPTS, 1), (DIRECTORY_SCRIPTS, 2), (FILE_SCRIPTS, 1)])
    attempts = []
    for run in range(1, 5):
        work = choice(["command1.inputs1", "command1.inputs1", "command1.inputs2", "command2.inputs1"])
        for item in range(items_count):
            for number, code in enumerate(choice([[0], [0], [1, 0], [1]]), 1):
                env = {"FFD_RUN": f"w.{run}", "FFD_WORKFLOW": str(run), "FFD_TASK": "t", "FFD_ITEM": str(item)}
                env |= {"FFD_ATTEMPT": str(number), "FFD_RANK": "0", "TEXT": f"{work}-{item}"}
                group = "g" if items_count > 1 else ""
                attempts.append(
                    Attempt(f"sleep 0.01; {choice(scripts)}; sleep 0.01; exit {code}", work, {}, group, env)
                )
    return attempts


@pytest.fixture(scope="module")
def old_release(tmp_path_factory: pytest.TempPathFactory):
    source = unpack_release("0.12.0", tmp_path_factory.mktemp("release") / "source")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", OLD_COMMAND], cwd=source, text=True, **pipes) as process:
        yield process


def replay(directory: Path, attempts: list[Attempt], old_count: int, old_release: subprocess.Popen) -> list[object]:
    """Return what each attempt reported, and the files after it. The first `old_count` run under 0.12.0."""
    directory.mkdir()
    output, results = directory / "output", []
    records_dir = f"{directory}/checksums"
    for index, attempt in enumerate(attempts):
        fields = {"work_digest": attempt.work, "sharing_group": attempt.sharing_group}
        if index < old_count:
            request = [attempt.script, attempt.directories, {"records": records_dir, **fields}]
            print(json.dumps(request), file=old_release.stdin, flush=True)
            command, variables = json.loads(old_release.stdout.readline()), {}
        else:
            launch = launch_of(A, env={"FFD_ARTIFACT_out": "out"}, **fields)
            command, variables = wrapped(directory, ["/bin/sh", "-c", attempt.script], launch, records=records_dir)
        output.write_text("")
        env = {"PATH": os.environ["PATH"], "FFD_OUTPUT": str(output), **attempt.env, **variables}
        code = subprocess.run(command, cwd=directory, env=env, check=False).returncode
        records, _ = split_report(output.read_bytes().replace(os.fsencode(directory), b""))
        paths = (path for top in ("out", ".ffd") for path in (directory / top).rglob("*"))
        files = sorted(re.sub(r"(w\.\d)-\w+", r"\1", str(path.relative_to(directory))) for path in paths)
        results.append((code, summary(records, code), files))
        time.sleep(0.01)  # File times advance in steps.
    return results


def summary(records: list, code: int) -> list[str]:
    """Return a failure's reason, or a success's records. A warning about earlier files may name any of them."""
    if code != 0:
        return [record.code for record in records if hasattr(record, "code") and not hasattr(record, "detail")]
    return sorted(re.sub(r"\+(earlier|stale) .*", "+earlier", record.line()) for record in records)


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("seed", range(60))
def test_an_upgrade_changes_no_result(tmp_path: Path, old_release: subprocess.Popen, seed: int) -> None:
    attempts = draw_history(seed)
    old_count = random.Random(-seed).randrange(len(attempts))
    expected = replay(tmp_path / "old", attempts, len(attempts), old_release)
    assert replay(tmp_path / "new", attempts, old_count, old_release) == expected


def shards_run(run: int, names: list[str]) -> Attempt:
    """Return an attempt with its own work, before which 0.12.0 moves the earlier run's files."""
    script = "mkdir -p out; " + "; ".join(f"echo {run} > 'out/{name}'" for name in names)
    env = {"FFD_RUN": f"w.{run}", "FFD_WORKFLOW": str(run), "FFD_TASK": "t", "FFD_ITEM": "0", "FFD_ATTEMPT": "1"}
    env["FFD_RANK"] = "0"
    return Attempt(script, f"command{run}.inputs", {"out": ["0" * 32, str(run), f"{run}.1", "alone"]}, "", env)


@pytest.mark.parametrize("name", ["b", "line\nbreak"])
def test_a_stale_file_of_the_old_release_is_reported(tmp_path: Path, old_release: subprocess.Popen, name: str) -> None:
    replay(tmp_path / "p", [shards_run(1, ["a", name]), shards_run(2, ["a"])], 1, old_release)
    assert f"+stale - {tmp_path}/p/out/{name.splitlines()[0]}\n" in (tmp_path / "p/output").read_text()


def test_moved_files_stay_and_are_found_even_without_their_artifact(
    tmp_path: Path, old_release: subprocess.Popen
) -> None:
    project = tmp_path / "p"
    replay(project, [shards_run(run, ["a"]) for run in (1, 2, 3)], 2, old_release)
    shutil.rmtree(project / "out")
    for record in project.glob("checksums/*"):
        os.utime(record, (0, 0))
    prune_records(f"{project}/checksums")
    assert [path.read_text() for path in project.glob(".ffd/earlier/*/out/a")] == ["1\n"]
    assert [each.path for each in stored_directories({str(project)})] == [f"{project}/.ffd/earlier"]
