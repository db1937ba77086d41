"""Commands where no daemon listens. `ffd run` and `ffd retry` bring one along that lives as long as the command; those
that only read show the saved state, and start nothing.

What an embedded daemon started continues without it, and the next daemon on the same state adopts it. Never here: a
daemon of its own (`daemon`), anything for an address that somebody named.
"""

from __future__ import annotations

import socket
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from ffd.contexts import BUILT_IN, Config, Value
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.settings import Settings

PROBE_SECONDS = 2.0
LIVE = ("accepted", "running", "suspended")
OTHERS_SHOWN = 3


def is_listening(address: str) -> bool:
    """Whether somebody accepts connections on this unix socket. Other addresses count as listened on."""
    path = address.removeprefix("unix:")
    if path == address:
        return True
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_SECONDS)
        try:
            probe.connect(path)
        except TimeoutError:
            return True  # it is there, and busy
        except OSError:
            return False
    return True


def has_state(config: Config) -> bool:
    """Whether a daemon has ever kept its state there."""
    return (Path(config.state.text) / "ffd.db").exists()


def settings_of(config: Config, address: str = "", pretend: str = "") -> Settings:
    """Settings of an embedded daemon: all defaults, on the configured state, quiet."""
    from ffd.settings import DaemonSettings, Settings, Telemetry

    listen = (address or config.address.text,)
    return Settings(
        daemon=DaemonSettings(state_dir=config.state.text, listen=listen, pretend=pretend),
        telemetry=Telemetry(log_level="error"),
    )


@asynccontextmanager
async def daemon(config: Config, pretend: str) -> AsyncIterator[None]:
    """Run one until the end of the block, and say so."""
    from ffd.daemon.bootstrap import running

    async with running(settings_of(config, pretend=pretend)):
        terminal.say(f"no daemon is running: this command brings its own, with its state in {config.state.text}")
        yield


@asynccontextmanager
async def saved(config: Config) -> AsyncIterator[Config]:
    """Serve the saved state, read-only, on a socket that only this command knows; the Config that leads there."""
    from ffd.daemon.bootstrap import reading

    with tempfile.TemporaryDirectory(prefix="ffd-") as folder:
        address = f"unix:{folder}/ffd.sock"
        async with reading(settings_of(config, address)):
            yield config._replace(address=Value(address))


async def say_unfinished(client: Client, config: Config) -> None:
    """Name the workflows that have not ended, and the command that continues them."""
    left = await client.list(states=LIVE, limit=OTHERS_SHOWN + 1)
    if left:
        named = formatting.some([page.handle for page in left], OTHERS_SHOWN)
        terminal.say(f"not finished: {named}. To continue: {next_daemon(config)}")


def next_daemon(config: Config) -> str:
    """How to start a daemon on this state. Naming the built-in one would move its socket, too."""
    return "ffd daemon run" + ("" if config.state.origin == BUILT_IN else f" --state {config.state.text}")
