"""The process supervisor is long-lived, so a start that fails for lack of resources must not leak descriptors."""

import errno
import os
from unittest import mock

import pytest

from ffd.plugins._runtime.local.supervisor import Supervisor


@pytest.mark.parametrize(("failing_call", "code"), [("os.fork", errno.EAGAIN), ("fcntl.fcntl", errno.EMFILE)])
def test_a_failed_fork_closes_its_error_pipe(failing_call: str, code: int) -> None:
    supervisor = Supervisor.__new__(Supervisor)  # `__init__` would take over this process's signals.
    error = OSError(code, os.strerror(code))
    open_before = set(os.listdir("/dev/fd"))

    with mock.patch(failing_call, side_effect=error), pytest.raises(OSError, match=os.strerror(code)):
        supervisor.fork(-1, {}, adopts=False)

    assert set(os.listdir("/dev/fd")) <= open_before
