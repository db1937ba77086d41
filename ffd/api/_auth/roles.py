"""The roles that `ffd role grant` stores, and the groups that each user was last seen in.

All roles of one subject share a record, so adding them to a caller takes one lookup for the user and one per group:

    role/user:ana              [["research/llm", "admin"], ["robotics", "read"]]
    role/group:/research/llm   [["research/llm", "write"]]
    groups/HASH-OF-ANA         the expiry time of her token, and ["/research/llm"]
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import lru_cache
from hashlib import blake2b
from itertools import islice

import msgspec
from msgspec.structs import replace

from ffd.errors import FfdError
from ffd.plugins.ports import Auth, Grant, Permission, Principal
from ffd.plugins.records import Records

ROLES = "role/"
GROUPS = "groups/"
STORED = "ffd role grant"  # the source of a stored role
SUBJECT_WARNINGS_COUNT = 5
Pairs = list[tuple[str, Permission]]  # (project, role)
_PAIRS = msgspec.json.Decoder(Pairs)
_SEEN = msgspec.json.Decoder(tuple[int, msgspec.Raw])
_NEVER_SEEN = b"[0,[]]"


def stored_roles(view: Mapping[str, bytes], subject: str) -> Pairs:
    """Return the roles of `user:NAME` or `group:NAME`, given the cached view of `ROLES`."""
    return _PAIRS.decode(view.get(ROLES + subject, b"[]"))


async def with_stored_roles(records: Records, principal: Principal) -> Principal:
    """Return the user with the roles that were granted to it and to its groups."""
    view = await records.cached(ROLES)
    if not view:
        return principal
    grants = [
        Grant(project, role, f"{STORED} {key.removeprefix(ROLES)}")
        for key in _role_keys(principal.name, tuple(principal.groups))
        if key in view
        for project, role in _PAIRS.decode(view[key])
    ]
    return replace(principal, grants=(*principal.grants, *grants)) if grants else principal


@lru_cache(maxsize=1_024)  # a user may be in hundreds of groups
def _role_keys(name: str, groups: tuple[str, ...]) -> tuple[str, ...]:
    return (f"{ROLES}user:{name}", *(f"{ROLES}group:{group}" for group in groups))


async def remember_groups(records: Records, principal: Principal) -> None:
    """Store the groups in a user's expiring credentials if they have changed, for `principal_of`.

    Credentials that never expire are listed in the auth plugin's own settings, so their groups need no record.
    """
    if not principal.expires_at_ms:
        return
    key = _groups_key(principal.name)
    seen_expiry_ms, seen = _SEEN.decode((await records.cached(GROUPS)).get(key, _NEVER_SEEN))
    if msgspec.json.encode(principal.groups) == bytes(seen):
        return
    groups, seen_groups = set(principal.groups), set(msgspec.json.decode(seen))
    # An older token that is still in use must not bring back a group that the user has left.
    if groups < seen_groups or (groups != seen_groups and principal.expires_at_ms >= seen_expiry_ms):
        with suppress(FfdError):  # a full disk must not fail a read; the next request tries again
            await records.write({key: msgspec.json.encode([principal.expires_at_ms, principal.groups])})


async def principal_of(records: Records, auth: Auth, name: str) -> Principal:
    """Return a user's current permissions without their credentials, for work that ffd does on their behalf.

    The result has no permissions, not even stored roles, if the auth plugin no longer knows the user or does not
    implement `ports.KnowsUsers`.
    """
    _, seen = _SEEN.decode((await records.cached(GROUPS)).get(_groups_key(name), _NEVER_SEEN))
    lookup = getattr(auth, "lookup", None)
    principal = await lookup(name, tuple(msgspec.json.decode(seen))) if lookup else None
    if principal is None:
        return Principal(name, projects=(), permissions=())
    return await with_stored_roles(records, principal)


def subject_warnings(auth: Auth | None, subjects: Iterable[str]) -> tuple[str, ...]:
    """Return the first few warnings about `subjects`, if the auth plugin implements `ports.ChecksSubjects`."""
    check = getattr(auth, "subject_warning", None)
    return tuple(islice(filter(None, map(check, subjects)), SUBJECT_WARNINGS_COUNT)) if check else ()


def _groups_key(name: str) -> str:
    return GROUPS + blake2b(name.encode(errors="surrogatepass"), digest_size=16).hexdigest()
