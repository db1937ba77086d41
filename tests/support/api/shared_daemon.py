"""A real daemon with a tokens file and a virtual cluster, for the tests of roles and of the audit log."""

import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from ffd.api.auth.authz import TokenMinter
from ffd.api.server import ApiServer
from ffd.client.client import Client
from ffd.daemon.app import Daemon
from ffd.daemon.clock import SystemClock
from ffd.plugins.auth.local import LocalAuth
from ffd.plugins.auth.tokens import TokenAuth, digest
from support.daemon.world import FaultyStore, World
from support.daemon.world import ended as ended

WAITS = b"name: llm\nparams: {key: x}\ntasks: {t: {run: 'true', approve: ['group:leads']}}"
TOKENS = {
    "ana": 'roles = {research = "admin", robotics = "read"}',
    "bo": 'projects = []\ngroups = ["leads"]',
    "old-admin": 'projects = ["robotics"]\npermissions = ["admin"]',
    "old-operator": 'projects = ["robotics"]\npermissions = ["operate"]',
}


def write_tokens(path: Path, tokens: dict[str, str]) -> None:
    """Write a tokens file in which each user's token is `token-NAME`."""
    entries = (f'[[token]]\nname = "{n}"\nsha256 = "{digest(f"token-{n}")}"\n{rest}\n' for n, rest in tokens.items())
    path.write_text("".join(entries))
    path.chmod(0o600)


class Shared:
    """The running daemon. `users` has a client for each token, and `owner` connects without one."""

    def __init__(self, directory: Path, gpu_count: int = 0) -> None:
        self.world = World(gpu_count=gpu_count)
        self.world.clock = SystemClock()
        self.store = FaultyStore(self.world.database)
        self.tokens_file = directory / "tokens.toml"
        write_tokens(self.tokens_file, TOKENS)
        self.auth = TokenAuth(self.tokens_file, LocalAuth())
        self.address = f"unix:{directory}/s"
        self.minter = TokenMinter(bytes(32), time.time)
        self.users: dict[str, Client] = {}
        self.owner: Client
        self.daemon: Daemon
        self.server: ApiServer


@asynccontextmanager
async def shared_daemon(directory: Path, *, gpu_count: int = 0, **options: Any) -> AsyncIterator[Shared]:
    """Run the daemon. `options` are more arguments of its `ApiServer`."""
    shared = Shared(directory, gpu_count)
    async with AsyncExitStack() as stack:
        daemon = shared.daemon = await stack.enter_async_context(shared.world.daemon(shared.world.deps(shared.store)))
        server = shared.server = ApiServer(
            daemon.engine, auth=shared.auth, tokens=shared.minter, listen=[shared.address], stop=daemon.stop, **options
        )
        await server.start()
        stack.push_async_callback(server.aclose)
        shared.owner = await stack.enter_async_context(await Client.connect(shared.address))
        for name in TOKENS:
            client = await Client.connect(shared.address, token=f"token-{name}")
            shared.users[name] = await stack.enter_async_context(client)
        yield shared
