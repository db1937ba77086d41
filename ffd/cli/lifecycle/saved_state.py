"""Keep `ffd web` and `ffd tui` working while daemons start and stop, by reading the state directory in between."""

import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress

import anyio
from anyio.abc import TaskStatus

from ffd.cli.lifecycle import embedded
from ffd.plugins.support.concurrency import unwrapped_task_group
from ffd.portable.contexts import Config, Value

POLL_S = 0.5


@asynccontextmanager
async def serve_current_state(config: Config) -> AsyncIterator[Config]:
    """Yield a copy of `config` whose address leads to the daemon while one runs, and otherwise to the saved state.

    The address is a symbolic link to the socket of the daemon or of a read-only server. When one server replaces the
    other, the old server closes its connections, and clients reconnect through the updated link.
    """
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        link = f"{directory}/ffd.sock"
        async with unwrapped_task_group() as group:
            await group.start(_keep_link_current, config, link)
            yield config._replace(address=Value(f"unix:{link}"))
            group.cancel_scope.cancel()


async def _keep_link_current(config: Config, link: str, task_status: TaskStatus[None]) -> None:
    while True:
        async with AsyncExitStack() as stack:
            target = config
            version = saved_version(config)
            if version is not None:
                target = await stack.enter_async_context(embedded.serve_saved_state(config, is_for_viewer=True))
            os.symlink(target.address.text.removeprefix("unix:"), f"{link}.new")
            os.replace(f"{link}.new", link)
            task_status.started()
            task_status = anyio.TASK_STATUS_IGNORED
            while saved_version(config) == version:
                await anyio.sleep(POLL_S)


def saved_version(config: Config) -> int | None:
    """Return the saved state's modification time, by which the caller notices changes.

    Return None while a daemon is running, and 0 if the time cannot be read.
    """
    if embedded.is_listening(config.address.text):
        return None
    with suppress(OSError):  # A daemon writes this file to record its latest commit.
        return os.stat(f"{config.state.text}/high-water").st_mtime_ns
    return 0
