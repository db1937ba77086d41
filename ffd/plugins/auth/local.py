"""Authentication by peer credentials, for a single-user daemon. No secret is needed.

The kernel reports the caller's user ID, and the daemon's owner is accepted as the administrator. Root is also accepted
over a Unix socket, but not over loopback TCP, where it could be a proxy for other users. All other callers and all
tokens are rejected.
"""

import os
import pwd
import re
import sys
from functools import cache
from typing import TYPE_CHECKING

from ffd.errors import Refusal
from ffd.plugins.ports import Principal

_PEER = re.compile(r"(unix|loopback):uid=(\d+)")
ROOT_UID = 0


class LocalAuth:
    """An auth plugin that accepts the daemon's owner. `owner_uid` defaults to the user running this process.

    A daemon that `is_shared` accepts the owner only on a Unix socket. On a TCP port, a proxy or a tunnel that runs as
    the owner would make each of its callers an administrator.
    """

    def __init__(self, owner_uid: int | None = None, is_shared: bool = False) -> None:
        self._is_shared = is_shared
        self._owner_uid = os.getuid() if owner_uid is None else owner_uid

    async def authenticate(self, token: str, peer: str) -> Principal:
        if token:
            raise Refusal(
                "unknown token",
                code="unauthenticated",
                hint="connect to the daemon's Unix socket without a token, or start the daemon with a tokens file",
            )
        match = _PEER.fullmatch(peer)
        uid = int(match[2]) if match else -1
        if self._is_shared and not peer.startswith("unix:"):
            hint = "send a token, or connect to the daemon's Unix socket as its owner"
            raise Refusal("a token is required", code="unauthenticated", hint=hint)
        if match and (uid == self._owner_uid or (match[1] == "unix" and uid == ROOT_UID)):
            return Principal(name=_user_name(uid), admin=True, permissions=("exec",))
        user = _user_name(self._owner_uid)
        where = (
            "" if sys.platform == "linux" else " to the Unix socket"
        )  # Only Linux identifies the user of a TCP port.
        raise Refusal(
            "only the daemon's owner can connect without a token",
            code="unauthenticated",
            hint=f"connect as user {user}{where}, or use a token if the daemon has a tokens file",
        )

    async def lookup(self, name: str, groups: tuple[str, ...]) -> Principal | None:
        uid = next((uid for uid in (self._owner_uid, ROOT_UID) if _user_name(uid) == name), None)
        return None if uid is None else await self.authenticate("", f"unix:uid={uid}")


@cache
def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:  # In a container, the user may have no passwd entry.
        return f"uid-{uid}"


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _auth: type[ports.Auth] = LocalAuth
