"""Who may do what: one table of verbs for both transports, task tokens, and the check that stands before every call.

Never here: which workflows a caller may see (`access`), or how a caller proves who it is (Auth plugins).
"""

from __future__ import annotations

import hmac
from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Awaitable, Callable, Mapping, Sequence
from hashlib import blake2b
from typing import Any, Literal

import jwt
import msgspec

from ffd.core.model import AttemptId
from ffd.errors import Refusal
from ffd.plugins.ports import TASK_AUDIENCE, Auth, Permission, Principal

# public: anybody who can connect. known: any user the daemon knows. task: the live attempt that a task token names.
# read, write, operate, admin: users with that permission (ports.INCLUDED), within the projects they may use (`access`).
VERBS: Mapping[str, Permission | Literal["public", "known", "task"]] = {
    "health": "public",
    "ready": "public",
    "schema": "public",
    "openapi": "public",
    "submit": "write",
    "get": "read",
    "list": "read",
    "tasks": "read",
    "items": "read",
    "attempts": "read",
    "spec": "read",
    "explain": "read",
    "watch": "read",
    "live": "read",
    "story": "read",
    "read_log": "read",
    "follow_log": "read",
    "cancel": "write",
    "suspend": "write",
    "resume": "write",
    "retry": "write",
    "preview_retry": "read",
    "set_priority": "write",
    "approve": "read",  # and only who the document names
    "nodes": "read",
    "node": "read",
    "gpus": "read",
    "cordon": "operate",
    "uncordon": "operate",
    "drain": "operate",
    "queue": "read",
    "tenants": "read",
    "quotas": "read",
    "shares": "read",
    "set_tenant": "admin",
    "set_quota": "admin",
    "remove_tenant": "admin",
    "whoami": "known",
    "status": "read",
    "leader": "read",
    "metrics": "known",  # they name nobody; who only reads them should hold no more
    "snapshot": "admin",
    "stop": "admin",
    "inputs": "task",
    "set_output": "task",
    "save_checkpoint": "task",
    "get_checkpoint": "task",
    "progress": "task",
    "heartbeat": "task",
    "barrier": "task",
}
ANYBODY = Principal(name="", projects=())


def permit(principal: Principal, verb: str) -> None:
    """Refusal (forbidden, unauthenticated) unless this caller may use the verb at all."""
    permission = VERBS[verb]
    if permission == "public":
        return
    if permission == "task":
        if principal.attempt is None:
            raise Refusal("only a task may call this", code="unauthenticated", hint="present the task's FFD_TOKEN")
        return
    if principal.kind != "user":
        raise Refusal(
            "a task token may not do this",
            code="forbidden",
            hint="use a user's token; with a daemon of your own unset FFD_TOKEN",
        )
    if permission != "known" and permission not in principal.granted:
        granted = " and ".join(principal.granted) or "none"
        raise Refusal(
            f"{verb} requires the permission {permission}, {principal.name} has {granted}",
            code="forbidden",
            hint="`ffd whoami` lists what you may do",
        )


def permitted(principal: Principal) -> tuple[str, ...]:
    """The verbs that this user may use."""
    return tuple(verb for verb, permission in VERBS.items() if permission in ("public", "known", *principal.granted))


CLAIMS_CHARS = 8_192  # of a token that is looked into


class TokenMinter:
    """Makes and checks task tokens: HS256, bound to one attempt, expiring. The daemon keeps the key across restarts.

    Each token names its key by an id that follows from the key, so daemons that share keys need not agree on more.
    `older` keys sign nothing any more; what they signed is still good. (Tokens from before there were ids name none.)

    `now_s` is the wall clock, in seconds since the Unix epoch. A token is a credential, not a lease: that its attempt
    is the live one is checked by the engine on every call."""

    ISSUER = "ffd"
    AUDIENCE = TASK_AUDIENCE
    KEY_BYTES = 32
    CLAIMS = ("iss", "aud", "iat", "exp", "workflow", "task", "item", "attempt")
    MAX_TOKEN_CHARS = 2_048

    def __init__(self, key: bytes, now_s: Callable[[], float], older: Sequence[bytes] = ()) -> None:
        if min(map(len, (key, *older))) < self.KEY_BYTES:
            raise ValueError(f"the key must have at least {self.KEY_BYTES} bytes")
        self._key = key
        self._header = _header_of(key)
        self._keys: dict[str, tuple[bytes, ...]] = {_header_of(one).decode(): (one,) for one in (key, *older)}
        self._keys[_NO_ID.decode()] = (key, *older)
        self._now_s = now_s

    def mint(self, attempt: AttemptId, expires_at_s: float) -> str:
        """A token for this attempt, valid until `expires_at_s`. Made by hand: each launch makes one, and a library
        that looks at the key again each time takes ten times as long."""
        claims = {
            "iss": self.ISSUER,
            "aud": self.AUDIENCE,
            "iat": int(self._now_s()),
            "exp": int(expires_at_s),
            "workflow": attempt.workflow,
            "task": attempt.task,
            "item": attempt.item,
            "attempt": attempt.attempt,
        }
        signed = self._header + b"." + _base64(msgspec.json.encode(claims))
        return (signed + b"." + _base64(hmac.digest(self._key, signed, "sha256"))).decode()

    def verify(self, token: str) -> AttemptId:
        """The attempt a token names. Refusal (unauthenticated): not ours, altered, for another audience, or expired."""
        if len(token) > self.MAX_TOKEN_CHARS:
            raise _bad_token("it is too long")
        keys = self._keys.get(token.partition(".")[0], ())
        if not keys:
            raise _bad_token("this daemon does not know its key")
        return self._verified(token, keys)

    def _verified(self, token: str, keys: tuple[bytes, ...]) -> AttemptId:
        """Signed with one of these keys."""
        if len(keys) > 1:
            signed, _, signature = token.rpartition(".")
            fits = [key for key in keys if _base64(hmac.digest(key, signed.encode(), "sha256")).decode() == signature]
            return self._verified(token, tuple(fits[:1]) or keys[:1])
        try:
            claims = jwt.decode(
                token,
                keys[0],
                algorithms=["HS256"],
                audience=self.AUDIENCE,
                issuer=self.ISSUER,
                leeway=0,
                # the library reads the wall clock itself: expiry is checked below, against the given one
                options={
                    "require": list(self.CLAIMS),
                    "strict_aud": True,
                    "verify_exp": False,
                    "verify_iat": False,
                    "verify_nbf": False,
                },
            )
            named = msgspec.convert(claims, _Claims)
        except (jwt.InvalidTokenError, msgspec.ValidationError) as error:
            raise _bad_token(str(error)) from None
        if named.exp <= self._now_s():
            raise _bad_token("it has expired")
        return AttemptId(named.workflow, named.task, named.item, named.attempt)


def _base64(data: bytes) -> bytes:
    return urlsafe_b64encode(data).rstrip(b"=")


_NO_ID = _base64(b'{"alg":"HS256","typ":"JWT"}')  # the header of tokens from before there were ids of keys
_ID = b'{"kid":"ffd-'  # how all others begin: twelve bytes, so that their base64 does not depend on what follows


def _header_of(key: bytes) -> bytes:
    """The header of tokens that this key signs."""
    return _base64(_ID + blake2b(key, digest_size=6).hexdigest().encode() + b'","alg":"HS256","typ":"JWT"}')


class _Claims(msgspec.Struct):
    exp: int
    workflow: int
    task: str
    item: int
    attempt: int


def _bad_token(why: str) -> Refusal:
    return Refusal(
        f"the task token is not valid: {why}", code="unauthenticated", hint="use the token of a live attempt"
    )


class Gate:
    """Turns what a connection presents into a Principal: a task token, a user's token, or the connection itself.
    `identify`: whose token it is, of those that the runtime gives to tasks."""

    def __init__(
        self, auth: Auth, tokens: TokenMinter, identify: Callable[[str], Awaitable[AttemptId]] | None = None
    ) -> None:
        self._auth = auth
        self._tokens = tokens
        self._identify = identify

    async def principal(self, authorization: str, peer: str) -> Principal:
        """`authorization` is the header's value, "" = none. Refusal (unauthenticated) when it proves nothing."""
        token = ""
        if authorization:
            scheme, _, token = authorization.partition(" ")
            if scheme.lower() != "bearer" or not token.strip():
                raise Refusal("the authorization must be `Bearer TOKEN`", code="unauthenticated", field="authorization")
        token = token.strip()
        audience = _audience_of(token)
        if audience == TASK_AUDIENCE:
            attempt = self._tokens.verify(token)
        elif audience == [TASK_AUDIENCE] and self._identify is not None:
            attempt = await self._identify(token)
        else:
            return await self._auth.authenticate(token, peer)
        return Principal(name=f"task {attempt.label()}", kind="task", projects=(), attempt=attempt)


def _audience_of(token: str) -> Any:
    """Whom it says it is for. Tokens of a TokenMinter and of the runtime are for tasks; those of OIDC are signed
    claims, too, for somebody else. Whether it says the truth is checked afterwards."""
    parts = token.split(".")
    if len(parts) != 3 or len(token) > CLAIMS_CHARS:
        return None
    try:
        claims = msgspec.json.decode(urlsafe_b64decode(parts[1] + "=" * (-len(parts[1]) % 4)), type=dict[str, Any])
    except (ValueError, RecursionError, msgspec.DecodeError):
        return None
    return claims.get("aud")
