"""Remember the task that uses each connection, so that its token is verified once and not for every request.

A remembered token still expires. It also stops working when its attempt ends, which the engine checks on every call.
User tokens are not remembered, because they can be revoked at any time.
"""

import asyncio
import time
from contextlib import suppress
from weakref import WeakKeyDictionary

import msgspec

from ffd.api.engine import Engine
from ffd.core.quota.teams import team_of
from ffd.errors import FfdError
from ffd.plugins.ports import Principal


class _Caller(msgspec.Struct):
    authorization: str
    principal: Principal
    expires_at_s: float
    team: str = ""


class TaskCallers:
    """The latest verified task token of each open connection."""

    def __init__(self, engine: Engine) -> None:
        self._engine = engine
        self._callers: WeakKeyDictionary[asyncio.BaseTransport, _Caller] = WeakKeyDictionary()

    def known(self, transport: asyncio.BaseTransport | None, authorization: str) -> Principal | None:
        """Return the task that has already sent this Authorization header on this connection, unless it has expired."""
        caller = self._callers.get(transport) if transport else None
        is_valid = caller and caller.authorization == authorization and time.time() < caller.expires_at_s
        return caller.principal if caller and is_valid else None

    def remember(self, transport: asyncio.BaseTransport | None, authorization: str, principal: Principal) -> None:
        """Note that the task token in `authorization` was verified. One without an expiry is not remembered."""
        import jwt  # see ffd.daemon.slow_imports

        if transport is not None:
            with suppress(jwt.PyJWTError, KeyError, TypeError, ValueError):
                claims = jwt.decode(authorization.partition(" ")[2].strip(), options={"verify_signature": False})
                self._callers[transport] = _Caller(authorization, principal, float(claims["exp"]))

    async def team(self, transport: asyncio.BaseTransport | None, principal: Principal) -> str:
        """Return the team of a task's project, or "" if its attempt has ended or this daemon is not the leader."""
        assert principal.attempt is not None
        caller = self._callers.get(transport) if transport else None
        if caller is None or caller.principal is not principal:
            caller = _Caller("", principal, 0)
        if not caller.team:
            with suppress(FfdError):
                caller.team = team_of(await self._engine.project_of(principal.attempt))
        return caller.team
