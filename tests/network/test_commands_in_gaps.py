"""`ffd run` and `ffd shell` while their daemon cannot be reached. The limits are shortened."""

import asyncio
from contextlib import AsyncExitStack
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from support.api.scripted import FixedAuth, served

from ffd.cli.debugging.shell import _use_through_gaps
from ffd.cli.debugging.shell_session import ShellSession
from ffd.cli.running.interrupts import Interrupts
from ffd.cli.running.progress import Follower, Quiet
from ffd.client import connection
from ffd.client.client import Client
from ffd.errors import Unavailable
from ffd.plugins.ports import Principal

pytestmark = [pytest.mark.anyio, pytest.mark.process]


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
async def gap(tmp_path, monkeypatch):
    """Return a client whose daemon has answered and gone, and a queue of the seconds that its calls will still wait."""
    monkeypatch.setattr(connection, "NOTIFY_AFTER_S", 0)
    async with AsyncExitStack() as stack:
        async with served(tmp_path, listen=("grpc://127.0.0.1:0",), auth=FixedAuth(Principal("user"))) as daemon:
            client = await stack.enter_async_context(await Client.connect(daemon.server.addresses[0], token="any"))
            await client.status()
        client._connection._timeout_s = 0.2
        waits = asyncio.Queue()
        client.set_wait_callback(lambda _, left_s: waits.put_nowait(left_s))
        yield SimpleNamespace(client=client, waits=waits)


def run(client):
    return Follower(1, "w.1", Quiet(), Mock()).follow(client)


def shell(client):
    return _use_through_gaps(client, ShellSession(client, 1, "w.1"), "w.1", detach=False)


@pytest.mark.parametrize(("command", "way_back"), [(run, "ffd wait w.1"), (shell, "ffd shell w.1")])
async def test_a_command_waits_for_minutes_and_then_says_how_to_attach_again(gap, command, way_back):
    following = asyncio.create_task(command(gap.client))
    assert await gap.waits.get() > connection.FAILOVER_S / 2
    gap.client.set_reconnect_timeout(1)
    with pytest.raises(Unavailable) as raised:
        await following
    assert "w.1 continues" in raised.value.hint and way_back in raised.value.hint


async def test_a_cancellation_ends_the_long_wait(gap):
    follower = Follower(1, "w.1", Quiet(), Mock())
    interrupts = Interrupts(may_ask=False)
    following = asyncio.create_task(follower.follow(gap.client, interrupts))
    await gap.waits.get()
    async with asyncio.timeout(connection.FAILOVER_S / 10):
        await interrupts._cancel(gap.client, follower)
        with pytest.raises(Unavailable) as raised:
            await following
    assert "ffd cancel w.1" in raised.value.hint


@pytest.mark.parametrize("has_entered", [False, True])
async def test_ctrl_c_in_a_gap_says_how_to_return_to_an_entered_shell(gap, capsys, monkeypatch, has_entered):
    monkeypatch.setattr(ShellSession, "has_entered", has_entered)
    waiting = asyncio.create_task(shell(gap.client))
    await gap.waits.get()
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert ("ffd shell w.1" in capsys.readouterr().err) == has_entered
