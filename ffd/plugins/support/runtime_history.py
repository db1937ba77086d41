"""The record of which workflows ran on Slurm, and in which work directory.

A workflow's running tasks, checkpoints and $FFD_RUN_DIR exist only where it was submitted. For example:

    Period(first_workflow=4, work_dir="/home/u/slurm", ...)    workflows 1 to 3 did not run on Slurm; 4 to 8 did
    Period(first_workflow=9)                                   workflows from 9 on did not

A database that has never been used with Slurm has no record.
"""

from collections.abc import Awaitable, Callable, Sequence

import msgspec

RECORD = "runtime/history"
MAX_PERIODS_COUNT = 1_000  # older periods are forgotten


class Period(msgspec.Struct, frozen=True, omit_defaults=True):
    """The workflows from `first_workflow` up to the next period.

    Attributes:
        work_dir: The work directory that the runtime declared (`optional.DeclaresWorkDirectory`), or "".
        runs_dir: The directory inside `work_dir` that has a directory for each workflow.
    """

    first_workflow: int = 0
    work_dir: str = ""
    runs_dir: str = ""

    def describe(self) -> str:
        return f"on Slurm with the work directory {self.work_dir}" if self.work_dir else "without Slurm"


async def read_periods(read_record: Callable[[str], Awaitable[bytes | None]]) -> list[Period]:
    """Return the periods in order. The last one is the current one."""
    stored = await read_record(RECORD)
    return msgspec.json.decode(stored, type=list[Period]) if stored else [Period()]


def period_of(periods: Sequence[Period], workflow: int) -> Period:
    return next((period for period in reversed(periods) if period.first_workflow <= workflow), Period())
