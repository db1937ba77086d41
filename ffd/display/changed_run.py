"""Describe a run after a command has changed it."""

from contextlib import suppress
from typing import TYPE_CHECKING

from ffd.display import formatting
from ffd.errors import FfdError

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.commands import Done


async def changed_run_text(client: Client, done: Done) -> str:
    """Return the run's handle and state, such as `train.4 waiting`. The response itself calls a queued run running."""
    if done.state == "running":
        with suppress(FfdError):  # The command has succeeded, so it must not appear to fail.
            if formatting.workflow(await client.get(str(done.workflow))) == "waiting":
                return f"{done.handle} waiting"
    return f"{done.handle} {done.state}"
