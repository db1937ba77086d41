"""A temporary daemon without work lets connected commands finish before it exits, but does not wait forever."""

import socket
from contextlib import nullcontext
from types import SimpleNamespace

import anyio
import pytest

from ffd.cli.lifecycle import spawn, temporary
from ffd.cli.lifecycle.transition import TransitionLock
from ffd.cli.session import Session
from ffd.errors import Unavailable


@pytest.mark.parametrize("leaves", [True, False])
def test_the_exit_waits_for_a_connected_command(tmp_path, monkeypatch, leaves):
    monkeypatch.setattr(temporary, "LAST_CLIENTS_S", 60 if leaves else 0.05)
    answers = [True, True, False] if leaves else [True] * 10_000
    term = SimpleNamespace(state=SimpleNamespace(workflows={}))
    daemon = SimpleNamespace(engine=SimpleNamespace(term=term), has_clients=lambda: answers.pop(0))
    options = spawn.Temporary(str(tmp_path), "")
    owners_end, daemons_end = socket.socketpair()
    owners_end.close()
    with daemons_end, TransitionLock(str(tmp_path)) as lock:
        anyio.run(temporary._wait_until_unneeded, daemon, options, SimpleNamespace(socket=daemons_end), lock)
    assert (not answers) == leaves


@pytest.mark.parametrize("has_exited", [True, False])
def test_a_daemon_that_exits_during_the_check_of_its_status_counts_as_absent(monkeypatch, has_exited):
    is_listening = True

    async def status():
        nonlocal is_listening
        is_listening = not has_exited
        raise Unavailable("lost the connection to the daemon")

    async def connect(config):
        return nullcontext(SimpleNamespace(status=status))

    session = Session(connect)
    monkeypatch.setattr(session, "has_no_daemon", lambda: not is_listening)
    with nullcontext() if has_exited else pytest.raises(Unavailable):
        assert session.daemon_status() is None
