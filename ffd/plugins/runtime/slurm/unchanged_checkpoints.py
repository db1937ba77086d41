"""Find out whether a task has saved no checkpoint during an allocation, so that the worker can warn about it.

A task with `checkpoint` is requeued at each time limit. If it never saves, it starts from the beginning every time.
"""

import os

from ffd.core.effects import Launch
from ffd.errors import Refusal
from ffd.plugins.interfaces.task_files import FileRequest
from ffd.plugins.runtime.local.files.file_copy import directories_of

MAX_ENTRIES_COUNT = 10_000


def has_saved_nothing(runs_dir: str, launch: Launch, rank: int, since_s: float) -> bool:
    """Return whether no file in the checkpoint directory of replica `rank` has changed since the Unix time `since_s`.

    `runs_dir` holds the workflows' directories. Return False if the task has no `checkpoint.path`, or in case of doubt.
    """
    if not launch.checkpoint_path:  # The program may save anywhere.
        return False
    try:
        directory, _ = directories_of(runs_dir, FileRequest(launch, rank, ".", from_checkpoint=True))
        return not os.path.lexists(directory) or _is_unchanged(directory, since_s)
    except OSError, Refusal:
        return False


def _is_unchanged(root: str, since_s: float) -> bool:
    pending = [root]
    count = 0
    while pending:
        with os.scandir(pending.pop()) as entries:
            for entry in entries:
                count += 1
                if count > MAX_ENTRIES_COUNT:
                    return False
                if entry.is_dir():
                    pending.append(entry.path)
                elif entry.stat().st_ctime >= since_s:
                    return False
    return True
