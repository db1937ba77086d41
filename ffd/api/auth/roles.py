"""The roles that `ffd role grant` stores, and the groups that each user was last seen in.

All roles of one subject share a record, so adding them to a caller takes one lookup for the user and one per group:

    role/user:ana              [["research/llm", "admin"], ["robotics", "read"]]
    role/group:/research/llm   [["research/llm", "write"]]
"""

from collections.abc import Iterable, Mapping
from functools import lru_cache
from itertools import islice

import msgspec
from msgspec.structs import replace

from ffd.api.auth.audit import TOKEN
from ffd.api.auth.identities import Identity, remembered
from ffd.errors import Refusal
from ffd.plugins.interfaces.records import Records
from ffd.plugins.ports import Auth, Grant, Permission, Principal

ROLES = "role/"
STORED = "ffd role grant"  # the source of a stored role
SUBJECT_WARNINGS_COUNT = 5
Pairs = list[tuple[str, Permission]]  # (project, role)
_PAIRS = msgspec.json.Decoder(Pairs)


def check_subject(subject: str) -> str:
    """Return `subject`. Raise `Refusal` unless it is `user:NAME` or `group:NAME`."""
    kind, _, name = subject.partition(":")
    if kind not in ("user", "group") or not name or not name.isprintable() or name != name.strip():
        raise Refusal("the subject must be user:NAME or group:NAME", field="subject", hint="`ffd whoami` shows both")
    if TOKEN.search(name):
        raise Refusal("the subject looks like a token", field="subject", hint="use the name that `ffd whoami` shows")
    return subject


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


async def principal_of(records: Records, auth: Auth, name: str) -> Principal:
    """Return a user's current permissions without their credentials, from the newest ones that the daemon has seen."""
    return await recall(records, auth, name, await remembered(records, name))


async def recall(records: Records, auth: Auth, name: str, seen: Identity) -> Principal:
    """Return the current permissions of a user whose credentials were `seen`.

    The result has no permissions, not even stored roles, if the auth plugin no longer knows the user, or implements
    neither `ports.RecallsUsers` nor `ports.KnowsUsers`.
    """
    nobody = Principal(name, projects=(), permissions=())
    principal = None
    if hasattr(auth, "recall"):
        earlier = replace(nobody, groups=seen.groups, claims=seen.claims, expires_at_ms=seen.expires_at_ms)
        principal = await auth.recall(earlier)
    elif hasattr(auth, "lookup"):
        principal = await auth.lookup(name, seen.groups)
    return nobody if principal is None else await with_stored_roles(records, principal)


def has_lapsed(seen: Identity, recalled: Principal) -> bool:
    """Return whether the groups and claims of a user's last token no longer count, as after a long absence."""
    return bool(seen.groups or seen.claims) and not (recalled.groups or recalled.claims)


def subject_warnings(auth: Auth | None, subjects: Iterable[str]) -> tuple[str, ...]:
    """Return the first few warnings about `subjects`, if the auth plugin implements `ports.ChecksSubjects`."""
    check = getattr(auth, "subject_warning", None)
    return tuple(islice(filter(None, map(check, subjects)), SUBJECT_WARNINGS_COUNT)) if check else ()
