"""A daemon with the local runtime that runs in the test's process."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import anyio
import anyio.lowlevel

from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.host.config.limits import Limits
from ffd.host.config.settings import DaemonSettings, LocalSettings, Settings


@asynccontextmanager
async def daemon(directory: Path, allowed: tuple[str, ...] = ("*",), **settings: Any) -> AsyncIterator[Any]:
    """Yield a client whose attribute `engine` is the daemon's engine."""
    own = DaemonSettings(state_dir=str(directory / "state"), listen=(f"unix:{directory}/s",), **settings)
    local = LocalSettings(secrets_dir=str(directory / "files"), secrets=allowed)
    async with (
        bootstrap.running(Settings(daemon=own, local=local, limits=Limits(page_count=50))) as running,
        await Client.connect(running.address) as client,
    ):
        client.engine = running.engine
        yield client


async def ended(client: Client, ref: str) -> Any:
    with anyio.fail_after(60):
        async for _ in client.watch(ref, token="0.0"):
            pass
    return (await client.items(ref, "t"))[0]
