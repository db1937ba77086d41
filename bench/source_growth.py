"""Measure the disk space that the submitted files of jobs without `code` take, beside the size of what changed.

A real daemon accepts the jobs, which wait for a GPU. Space is counted in blocks, for `runs/submitted` and
`submitted-files` together. `source_growth 10` submits a tenth of the jobs.
"""

import itertools
from collections.abc import Callable
from pathlib import Path

import anyio

from bench.daemon import Daemon, scratch
from bench.table import show, verdict
from ffd.client.client import Client, Submission
from ffd.errors import FfdError

EDITS_COUNT = 2_000
JOBS_COUNT = 400
MODULES_COUNT = 150
MODULE = "".join(f"#{line}\n" for line in range(1, 2_001))
TARGET_MB = 30
MAX_GROWTH = 1.25  # of the space for each job, from the first half of the jobs to the second
GATE = b"tasks: {t: {run: sleep 3600, resources: {gpus: 1}}}"
JOB = b"tasks: {t: {run: 'true', resources: {gpus: 1}}}"


def edit_settings(project: Path, number: int) -> int:
    return (project / "config.yaml").write_text(f"lr: {number}\n")


def edit_module(project: Path, number: int) -> int:
    return (project / f"pkg/m{number % MODULES_COUNT}.py").write_text(f"{MODULE}LR = {number}\n")


def leave_checkpoints(project: Path, number: int) -> int:
    text = f'{{"run": {number}, "tokens": "{"x" * 50_000}"}}'
    for step in range(3):
        (directory := project / f"out/run{number}/checkpoint-{step}").mkdir(parents=True)
        (directory / "tokenizer_config.json").write_text(text)
    return 3 * len(text)


def used_mb(state: Path) -> float:
    paths = itertools.chain(state.glob("runs/submitted/**/*"), state.glob("submitted-files/*"))
    return sum(path.stat().st_blocks for path in paths) * 512 / 1e6


async def measure(directory: Path, change: Callable[[Path, int], int], count: int) -> tuple[float, float, float]:
    """Return the megabytes after half of the jobs and after all, and those that the changes wrote."""
    project = directory / "project"
    (project / "pkg").mkdir(parents=True)
    for number in range(MODULES_COUNT):
        (project / f"pkg/m{number}.py").write_text(f"{MODULE}N = {number}\n")
    state = directory / "state"
    state.mkdir(mode=0o700)
    server = Daemon(state, "--pretend", "1x1:H100")
    half_mb = written_mb = 0.0
    try:
        await server.start()
        async with await Client.connect(server.address) as client:
            runs = [await client.submit(GATE)]
            for number in range(count):
                written_mb += change(project, number) / 1e6
                (result,) = await client.submit_many([Submission(source=JOB, base_dir=str(project))])
                if isinstance(result, FfdError):
                    raise result
                runs.append(result)
                if number + 1 == count // 2:
                    half_mb = used_mb(state)
            all_mb = used_mb(state)
            for run in reversed(runs):  # No waiting job starts.
                await client.cancel(run.handle)
            while (await client.status()).workflow_count:
                await anyio.sleep(0.1)
    finally:
        server.stop()
    return half_mb, all_mb, written_mb


def main(*arguments: str) -> None:
    divisor = next((int(each) for each in arguments if each.isdecimal()), 1)
    for change, count in ((edit_settings, EDITS_COUNT), (edit_module, EDITS_COUNT), (leave_checkpoints, JOBS_COUNT)):
        with scratch() as directory:
            half_mb, all_mb, written_mb = anyio.run(measure, Path(directory), change, count // divisor)
        remark = verdict(all_mb, TARGET_MB, less=True)
        if change is leave_checkpoints:
            growth = (all_mb - half_mb) / half_mb
            remark = f"the second half takes {growth:.2f} times the first, {verdict(growth, MAX_GROWTH, less=True)}"
        name = f"{change.__name__.replace('_', ' ')}, {count // divisor:,} jobs"
        show([(name, f"{all_mb:.1f} MB for {written_mb:.1f} MB of written files", remark)])
