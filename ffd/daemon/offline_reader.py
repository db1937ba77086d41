"""Reading without a daemon: the stored state as it was left, for `ffd ls` and `ffd logs` after `ffd run`.

Holds no lease, asks no runtime, starts nothing and writes nothing: what still runs is shown as it was noted last.
Any number may read at once, also while a daemon starts. Called by `wire.reading`.
"""

from __future__ import annotations

from ffd.daemon import recovery
from ffd.daemon.dependencies import Dependencies
from ffd.daemon.engine import DaemonEngine
from ffd.daemon.leader_term import LeaderTerm
from ffd.daemon.lease_guard import LeaseGuard
from ffd.daemon.poison import Poison
from ffd.daemon.telemetry import Metrics
from ffd.errors import Unavailable
from ffd.plugins.ports import Lease

NOBODY_LEADS = Unavailable("no daemon is running: the saved state can only be read", hint="`ffd daemon run` starts one")


class Saved(LeaderTerm):
    """What readers find in a reign, and nothing that acts. Commands are refused."""

    def __init__(self, parts: Dependencies, metrics: Metrics) -> None:
        never_held = LeaseGuard(Lease(epoch=0, owner="", ttl_ms=0), 0, parts.clock)
        super().__init__(parts, never_held, Poison(), metrics, "", lambda reign: None, lambda: None)

    @property
    def degraded(self) -> str:
        return ""


async def engine(parts: Dependencies) -> DaemonEngine:
    """An engine that answers from what is stored now."""
    metrics = Metrics()
    saved = Saved(parts, metrics)
    state, head = await recovery.load(parts, None)
    saved.open_books(state, head.number)
    saved.inbox.refuse_commands(NOBODY_LEADS)
    found = DaemonEngine(parts, metrics)
    found.reign = saved
    return found
