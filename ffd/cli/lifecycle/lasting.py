"""Run a lasting daemon, which the user starts and which runs until it is stopped."""

import os
from collections.abc import Callable
from contextlib import AsyncExitStack

import anyio

from ffd.cli.lifecycle import embedded, handover, spawn
from ffd.cli.lifecycle.transition import POLL_S, TransitionLock
from ffd.daemon import bootstrap
from ffd.display import terminal
from ffd.errors import FfdError
from ffd.host.config.settings import Settings

GIVE_WAY_S = 60.0
OnReady = Callable[[str], None]  # receives the daemon's address


async def run(settings: Settings, on_ready: OnReady = lambda address: None) -> None:
    """Run a daemon until it is stopped, and call `on_ready` with its address once it has started.

    A temporary daemon on the same database is stopped first, and is restarted if the new daemon fails to start.
    """
    with bootstrap.cancel_on_signals(), TransitionLock(settings.daemon.state_dir) as lock:
        await lock.acquire()
        replaced = await _stop_temporary(settings)
        if replaced is None:
            lock.release()
        async with AsyncExitStack() as stack:
            running = None
            try:
                serving = bootstrap.serving(settings, "lasting", change=handover.remember_settings)
                running = await stack.enter_async_context(serving)
            finally:
                if running is None and replaced is not None:
                    replaced.restart()
            lock.release()
            on_ready(running.address)
            await running.daemon.stopping.wait()


async def _stop_temporary(settings: Settings) -> spawn.Temporary | None:
    """Stop the temporary daemon that uses the database in `settings`, unless it simulates nodes.

    Return the options needed to restart that daemon, or None if no daemon was stopped.
    """
    state_dir = settings.daemon.state_dir
    temporary = spawn.last_temporary(state_dir)
    if temporary is None or settings.daemon.store != "sqlite":
        return None
    if os.path.realpath(temporary.state_dir) != os.path.realpath(state_dir):  # The directory is a copy.
        return None
    from ffd.client.client import Client

    addresses = embedded.sockets_of(temporary.state_dir, temporary.address)
    try:
        async with await Client.connect(addresses[-1]) as client:
            if (await client.status()).lifetime != "temporary":
                return None
            await client.stop_daemon()
    except FfdError:
        return None
    terminal.say("taking over from the temporary daemon")
    with anyio.move_on_after(GIVE_WAY_S):
        while spawn.last_temporary(state_dir) is not None:
            await anyio.sleep(POLL_S)
    return temporary
