"""The optional runtime interface behind `ffd cp`.

A runtime starts `runtime.file_sender` wherever the files are, and the daemon passes its output on to the client.
"""

from contextlib import AbstractAsyncContextManager
from typing import Protocol

import msgspec

from ffd.core.effects import Launch
from ffd.errors import Refusal
from ffd.plugins.interfaces.optional import supports
from ffd.plugins.replica_access import Output


class FileRequest(msgspec.Struct, frozen=True):
    """A file or directory of one replica.

    Attributes:
        launch: The fields of the attempt's launch request that determine its directories. It has no program.
        path: Absolute, or relative to the working directory, or with `from_checkpoint` to the checkpoint directory.
        is_outdated: Whether a manual retry has reset the task since, so that `launch` may describe other directories.
    """

    launch: Launch
    rank: int
    path: str
    from_checkpoint: bool = False
    is_outdated: bool = False


class Sender(Protocol):
    async def read(self) -> Output:
        """Wait for more output of the process that sends the files. The last piece has its exit code."""
        ...


class SupportsFileCopy(Protocol):
    def send_files(self, request: FileRequest, /) -> AbstractAsyncContextManager[Sender]:
        """Start the sender, and kill it when the block exits. Raise `Refusal` if the files cannot be reached."""
        ...


def require_file_copy(runtime: object) -> SupportsFileCopy:
    """Return `runtime` if it can send a replica's files, and raise Refusal (unsupported) otherwise."""
    if not supports(runtime, SupportsFileCopy):
        raise Refusal("this daemon's runtime cannot copy files from a task", code="unsupported")
    return runtime


def no_checkpoint_directory() -> Refusal:
    hint = "omit --checkpoint, or give the task `checkpoint: true`"
    return Refusal("the task has no checkpoint directory", code="not_found", hint=hint)
