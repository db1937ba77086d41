"""Measure what a Python task without `code` takes if nobody edits, against 0.12.0, which made no scans after tasks.

A task's time is the difference between a chain of 21 tasks and a single task, divided by 20. `source_tasks 3` runs 3
rounds.
"""

import json
import time
from contextlib import ExitStack
from pathlib import Path
from statistics import median

from bench.daemon import scratch
from bench.saved_state import ROOT, unpack_source
from bench.snapshot_submission import Release
from bench.table import show, verdict

RELEASE_0_12_0 = "4300700"
TARGETS_S = {300: 0.0, 5_000: 0.2}  # what a task may take longer, by the number of files
COMMANDS = {"Python": "python3 train.py", "a script": "touch log; python3 train.py"}
LINKS_COUNT = 20


def write_project(project: Path, files_count: int) -> None:
    for number in range(files_count):
        path = project / f"package_{number // 100}/module_{number}.py"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"NUMBER = {number}\n")
    (project / "train.py").write_text("import json, package_0.module_0, package_1.module_100")


def chain_s(release: Release, command: str, tasks_count: int) -> float:
    tasks = {f"t{n}": {"run": command, "needs": [f"t{n - 1}"] if n else []} for n in range(tasks_count)}
    path = release.project.with_name("chain.json")
    path.write_text(json.dumps({"tasks": tasks}))
    began_s = time.perf_counter()
    release.ffd("run", str(path))
    return time.perf_counter() - began_s


def task_s(release: Release, command: str) -> float:
    return (chain_s(release, command, LINKS_COUNT + 1) - chain_s(release, command, 1)) / LINKS_COUNT


def main(*arguments: str) -> None:
    rounds_count = int(arguments[0]) if arguments else 5
    with scratch() as directory, ExitStack() as stack:
        empty = Path(directory, "empty")
        empty.mkdir()
        releases = []
        for name, source in (("old", unpack_source(RELEASE_0_12_0, Path(directory, "source"))), ("new", ROOT)):
            releases.append(Release(source, Path(directory, name), empty))
            stack.callback(releases[-1].stop)
        for files_count, target_s in TARGETS_S.items():
            project = Path(directory, str(files_count))
            write_project(project, files_count)
            for release in releases:
                release.project = project
                chain_s(release, "python3 train.py", 1)  # This warms up.
            for name, command in COMMANDS.items():
                pairs = [[task_s(release, command) for release in releases] for _ in range(rounds_count)]
                old_s, new_s = map(median, zip(*pairs, strict=True))
                remark = f"{1000 * (new_s - old_s):+.0f} ms, {verdict(new_s - old_s, target_s, less=True)}"
                show(
                    [(f"{files_count:,} files, {name}", f"{1000 * new_s:.0f} ms against {1000 * old_s:.0f} ms", remark)]
                )
