"""Divide `limits.connections_count` between teams, by the rule in `ffd.core.quota.teams`.

A connection's team is unknown until its first authenticated request. A full listener therefore still accepts new
connections, and rejects their requests if their team has no room. For example, with a limit of 100:

    open connections              request on a new connection    result
    research 100                  from research                  rejected, with the time to wait
    research 100                  a health check                 answered
    research 100, robotics 49     from robotics                  answered
    research 100, robotics 50     from robotics                  rejected, with the time to wait

A rejected connection counts as unauthenticated, so it can be closed to make room for another.
"""

from __future__ import annotations

import asyncio
from typing import NamedTuple
from weakref import WeakKeyDictionary

from ffd.api._connections.anonymous_connections import AnonymousConnections
from ffd.core.quota.teams import OVERDRAFT_FACTOR, TeamUsage
from ffd.errors import Unavailable
from ffd.protocol.write_coalescing import CoalescingTransport

TASKS = "/tasks"  # the team of all tasks, whose tokens name no project; no project has this name
RETRY_AFTER_MS = 1000


class _Admitted(NamedTuple):
    listener: object
    team: str


class TeamConnections:
    """The open connections of all listeners of one server. Each listener has its own `limit`."""

    def __init__(self, limit: int) -> None:
        self.anonymous = AnonymousConnections()
        self._limit = limit
        self._admitted: WeakKeyDictionary[asyncio.BaseTransport, _Admitted] = WeakKeyDictionary()

    def make_room(self, listener: object, count: int, newcomer: asyncio.BaseTransport | None = None) -> bool:
        """Return whether a listener may have `count` connections, after closing an unauthenticated one if necessary."""
        if count <= self._limit or count <= min(
            self._limit + self._usage(listener).total, OVERDRAFT_FACTOR * self._limit
        ):
            return True
        return self.anonymous.make_room(listener, newcomer)

    def admit(self, transport: asyncio.BaseTransport | None, team: str) -> None:
        """Count a connection for the team of its first caller, or raise `Unavailable` if that team has no room.

        `team` is "" if the caller has no known roles. The connection then moves to the next caller that has a team.
        """
        if transport is None:  # the client has already disconnected
            return
        if isinstance(transport, CoalescingTransport):
            transport = transport.inner
        admitted = self._admitted.get(transport)
        if admitted is not None and (admitted.team or not team):
            return
        listener = self._admitted.pop(transport).listener if admitted else self.anonymous.pop(transport)
        if listener is None:  # it was closed to make room
            return
        if len(self._admitted) >= self._limit and (usage := self._usage(listener)).room(team, self._limit) <= 0:
            self.anonymous.add(transport, listener, has_grace=False)
            error = Unavailable(
                f"the number of open connections has reached limits.connections_count ({self._limit:,}), "
                f"and your team has {usage.amounts.get(team, 0):,}",
                field="limits.connections_count",
                hint="close idle connections, or reuse one client for many requests",
            )
            error.retry_after_ms = RETRY_AFTER_MS
            raise error
        self._admitted[transport] = _Admitted(listener, team)

    def _usage(self, listener: object) -> TeamUsage:
        """Count a listener's connections by team, and forget those that have closed."""
        usage = TeamUsage()
        for transport, admitted in list(self._admitted.items()):
            if transport.is_closing():
                del self._admitted[transport]
            elif admitted.listener is listener:
                usage.add(admitted.team, 1)
        return usage
