"""Let a command or a forwarded connection outlive the token with which it was opened.

Other streams end when their token expires, and the client opens them again. A shell cannot be opened again, so its
client names the call, and presents each new token for it:

    0:00  Run(session="7f3a") with token 1, which expires at 5:00
    4:00  Renew(session="7f3a") with token 2, which expires at 9:00
    9:00  no newer token has arrived, so the command is killed

`Renew` is a separate call, because a message on the open stream would wait behind input that the command has not read.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

import msgspec

from ffd.api.access import Access
from ffd.api.limits import check_name
from ffd.errors import Refusal


@dataclass(eq=False, repr=False)  # The token must not appear in a log.
class ExecSession:
    """The caller of an open command or forwarded connection.

    Attributes:
        access: The caller as of its newest token.
        authorization: The Authorization header with that token.
        project: The task's project, once the handler has found the task.
        owner: The owner of the task's workflow at that time (see `permissions.owner_of`).
    """

    access: Access
    authorization: str
    transport: asyncio.BaseTransport | None
    project: str = ""
    owner: str = ""

    def check(self, caller: Access) -> None:
        """Raise `Refusal` unless `caller` is the session's user and may still look into the task."""
        if caller.principal.name != self.access.principal.name:
            raise Refusal("the token now belongs to another user", code="unauthenticated")
        if self.project:
            caller.require(caller.verb, self.project, owner=self.owner)


class ExecSessions:
    """The open sessions that have an ID. Each user has its own IDs, so nobody can find another user's session."""

    def __init__(self) -> None:
        self._open: dict[tuple[str, str], ExecSession] = {}  # bounded by `limits.watchers_count`

    @contextmanager
    def register(self, session: ExecSession, session_id: str) -> Iterator[None]:
        """Allow renewals of a session for the duration of the block, unless `session_id` is empty."""
        key = session.access.principal.name, check_name(session_id, "session", session.access.limits)
        if key in self._open:
            raise Refusal("you already have an open session with this ID", code="conflict", field="session")
        if session_id:
            self._open[key] = session
        try:
            yield
        finally:
            self._open.pop(key, None)

    def renew(self, caller: Access, authorization: str, session_id: str) -> None:
        """Replace the credentials of one of the caller's sessions with those of the current request."""
        session = self._open.get((caller.principal.name, session_id))
        if session is None:
            caller.engine.records()  # A standby refers the client to the leader.
            raise Refusal("you have no open session with this ID", code="not_found", field="session")
        if not authorization:
            raise Refusal("a session can be renewed only with a token", code="unauthenticated", field="authorization")
        session.check(caller)
        session.access = msgspec.structs.replace(caller, verb=session.access.verb)
        session.authorization = authorization
