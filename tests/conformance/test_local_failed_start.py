"""The process supervisor is long-lived, so a start that fails must not leak descriptors or keep its record."""

import errno
import json
import subprocess
import sys

import pytest

pytestmark = pytest.mark.process

# A supervisor takes over its process's signals and one descriptor, so it gets a process of its own.
FAILING_START = """
import os, socket, sys
from unittest import mock
from ffd.plugins.runtime.local.supervisor import RECORD_FD, Connection, Supervisor, reserve_record_fd
reserve_record_fd()
os.mkdir("live")
listener, link = socket.socketpair()
supervisor, connection = Supervisor(listener), Connection(link)
failing_call, code = sys.argv[1], int(sys.argv[2])
if failing_call:
    mock.patch(failing_call, side_effect=OSError(code, os.strerror(code))).start()
open_before = set(os.listdir("/dev/fd"))
for adopts in (False, True):
    request = dict(name="a", boot_id="", log="a.log", cwd=".", env={}, program="./missing", argv=["a"], adopts=adopts)
    supervisor.do_start(connection, request)
    assert set(os.listdir("/dev/fd")) <= open_before
    assert os.path.sameopenfile(0, RECORD_FD) and not os.path.exists("live/a")
print(connection.send_buffer.decode(), end="")
"""


@pytest.mark.parametrize(
    ("failing_call", "code"), [("subprocess._fork_exec", errno.EAGAIN), ("os.pipe", errno.EMFILE), ("", errno.ENOENT)]
)
def test_a_failed_start_leaves_nothing_open(tmp_path, failing_call, code):
    command = [sys.executable, "-c", FAILING_START, failing_call, str(code)]
    output = subprocess.check_output(command, cwd=tmp_path, stdin=subprocess.DEVNULL, text=True)
    assert [*map(json.loads, output.splitlines())] == [{"name": "a", "told": "failed", "errno": code}] * 2
