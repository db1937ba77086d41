"""Describe a one-line job for lists of runs. The sweep and the directory follow the command as a shell comment:

python train.py --lr {lr} # lr=1e-3,1e-4 in ~/mnist
"""

import os
from pathlib import Path

from ffd.cli.running.one_line.options import Job
from ffd.display import terminal
from ffd.portable.job_quoting import command_line

COMMAND_COLUMNS = 800
REMARK_COLUMNS = 100


def describe_job(job: Job, is_local: bool) -> str:
    """Describe a job in one printable line of limited length.

    Include the current directory only if the daemon is local (`is_local`). For a remote daemon, a user may repeat a
    submission from another directory with the same idempotency key. That works only if the descriptions are equal.
    """
    remarks = []
    if job.sweep:
        remarks.append(" ".join(f"{name}={','.join(values)}" for name, values in job.sweep.items()))
    if is_local:
        remarks.append(f"in {_current_directory()}")
    command = _shorten(command_line(job.command), COMMAND_COLUMNS)
    if not remarks:
        return command
    return f"{command} # " + " ".join(_shorten(remark, REMARK_COLUMNS) for remark in remarks)


def _current_directory() -> str:
    directory = Path.cwd()
    home = os.path.expanduser("~")
    if directory.is_relative_to(home):
        directory = "~" / directory.relative_to(home)
    return str(directory)


def _shorten(text: str, columns: int) -> str:
    return terminal.fit_middle(terminal.cell(text), columns)
