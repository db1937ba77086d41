"""Start a task for the tests of SDK calls."""

from ffd.core.model import AttemptId
from ffd.daemon.app import Daemon
from support.daemon.world import pages, submit


async def running(daemon: Daemon, *tasks: object, **kwargs: object) -> AttemptId:
    accepted = await submit(daemon, *tasks, **kwargs)  # type: ignore[arg-type]
    await pages(daemon.engine.watch(accepted.workflow, "0.0"), "AttemptRunning")
    return AttemptId(accepted.workflow, "a", 0, 1)
