"""Let `ffd cp` read the files of attempts from this machine's disk while no daemon is running.

A `Period` says which runtime, with which directory, ran a range of workflows (`plugins.support.runtime_history`).
"""

from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, NamedTuple

from ffd.plugins.interfaces.task_files import FileRequest
from ffd.plugins.support.runtime_history import Period, period_of

if TYPE_CHECKING:
    from ffd.plugins.runtime.local.files.file_copy import LocalSender


class SavedFiles(NamedTuple):
    """The files of all replicas: in `runs_dir`, or in the work directory of the workflow's runtime."""

    runs_dir: str
    periods: list[Period]

    def send_files(self, request: FileRequest) -> AbstractAsyncContextManager[LocalSender]:
        from ffd.plugins.runtime.local.files.file_copy import LocalFiles  # Other readers need no runtime.

        root = period_of(self.periods, request.launch.attempt.workflow).runs_dir or self.runs_dir
        return LocalFiles(root, None).send_files(request)
