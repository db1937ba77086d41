"""Static bearer tokens from a TOML file that only the daemon's user may read. The file holds hashes, never a token:

    [[token]]
    name = "ci"                       # shown as who did it
    sha256 = "9f86d081884c7d65..."    # of the token's text
    projects = ["research/llm"]       # what it may use, with all below; ["*"] = all
    permissions = ["read"]            # read, write, operate, admin (see ports.INCLUDED); without: write
    admin = false                     # short for the permission admin
    groups = ["llm-leads"]            # what `approve` of a document may name

Tokens are random (`new_token`), so one round of SHA-256 is enough: there is nothing to guess. An edited file counts
from the next call on. Callers without a token go to `fallback` (the owner on the unix socket), when there is one.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import re
import secrets
import stat
import tomllib
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import msgspec

from ffd.errors import PluginError, Refusal, Unavailable, WrongSettings
from ffd.plugins.ports import Auth, Permission, Principal

TOKEN_PREFIX = "ffd_"
MAX_TOKEN_CHARS = 512
MAX_FILE_BYTES = 1 << 20
_SHA256 = re.compile(r"[0-9a-f]{64}")


def new_token() -> tuple[str, str]:
    """A new random token, to be shown once, and the hash to write into the file."""
    token = TOKEN_PREFIX + secrets.token_urlsafe(32)
    return token, digest(token)


def add_token(
    path: Path,
    name: str,
    projects: Sequence[str],
    admin: bool,
    permissions: Sequence[Permission] = (),
    groups: Sequence[str] = (),
) -> str:
    """Make a token and write its hash into the file, which is made if need be. The token itself is kept nowhere. A name
    may have several: so one is replaced without a gap. PluginError when the file is wrong already."""
    token, sha256 = new_token()
    projects = [project_name(project) for project in projects]
    if "" in projects:
        raise Refusal("no project is named", field="--project", hint='"*" is all of them')
    try:
        file = os.fdopen(os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600), "wb", buffering=0)
    except OSError as error:
        raise PluginError(f"cannot write the tokens file {path}: {error.strerror}") from None
    with file:
        TokenAuth(path)
        lines = [
            "",
            "[[token]]",
            f"name = {_quoted(name)}",
            f'sha256 = "{sha256}"',
            f"projects = [{', '.join(map(_quoted, projects))}]",
            f"admin = {str(admin).lower()}",
            *([f"permissions = {json.dumps(list(permissions))}"] if permissions else ()),
            *([f"groups = [{', '.join(map(_quoted, groups))}]"] if groups else ()),
            "",
        ]
        file.write("\n".join(lines).encode())  # at once: a daemon may be reading
        os.fsync(file.fileno())
    return token


def project_name(text: str) -> str:
    """`research/`, as people write what stands above others, is `research`."""
    return text.strip().strip("/")


def _quoted(text: str) -> str:
    if not text.isprintable():
        raise Refusal("a name must not contain control characters")
    return json.dumps(text, ensure_ascii=False)


def digest(token: str) -> str:
    return hashlib.sha256(token.encode()).hexdigest()


class _Entry(msgspec.Struct, forbid_unknown_fields=True):
    name: str
    sha256: str
    projects: tuple[str, ...]
    admin: bool = False
    permissions: tuple[Permission, ...] | None = None
    groups: tuple[str, ...] = ()


class _File(msgspec.Struct, forbid_unknown_fields=True):
    token: tuple[_Entry, ...] = ()


def closed_to(owner: int) -> int:
    """What nobody else may do with the file. One that root gave to our group, as Kubernetes does with a secret, may be
    read by that group."""
    return 0o037 if owner == 0 != os.geteuid() else 0o077


class TokenAuth:
    """PluginError at construction when the file is missing, readable by others or malformed. When it becomes so
    later no token is accepted: callers get Unavailable, and the reason is for the operator's eyes."""

    def __init__(self, path: str | Path, fallback: Auth | None = None) -> None:
        self._path = Path(path)
        self._fallback = fallback
        self._stamp: tuple[int, int, int] | None = None
        self._principals: dict[str, Principal] = {}
        self._refresh()

    async def authenticate(self, token: str, peer: str) -> Principal:
        if not token and self._fallback is not None:
            return await self._fallback.authenticate(token, peer)
        try:
            self._refresh()
        except PluginError as error:
            logging.getLogger(__name__).error("no token is accepted: %s", error.message)
            raise Unavailable("the daemon cannot check tokens now", hint="its log says why") from None
        principal = self._principals.get(digest(token)) if 0 < len(token) <= MAX_TOKEN_CHARS else None
        if principal is None:
            raise Refusal(
                "the token is not known here" if token else "a token is needed",
                code="unauthenticated",
                hint="log in with a token that the daemon's tokens file lists",
            )
        return principal

    def _refresh(self) -> None:
        try:
            with self._path.open("rb") as file:
                status = os.fstat(file.fileno())
                stamp = (status.st_ino, status.st_mtime_ns, status.st_size)
                if stamp == self._stamp:
                    return
                if stat.S_IMODE(status.st_mode) & closed_to(status.st_uid):
                    raise WrongSettings(f"{self._path} can be read by others", hint=f"chmod 600 {self._path}")
                if status.st_size > MAX_FILE_BYTES:
                    raise WrongSettings(f"{self._path} is larger than {MAX_FILE_BYTES} bytes")
                content = file.read()
        except OSError as error:
            hint = "`ffd daemon token NAME --config FILE` makes it" if isinstance(error, FileNotFoundError) else ""
            raise WrongSettings(f"cannot read the tokens file {self._path}: {error.strerror}", hint=hint) from None
        self._principals = self._parse(content)
        self._stamp = stamp

    def _parse(self, content: bytes) -> dict[str, Principal]:
        try:
            tables: dict[str, Any] = tomllib.loads(content.decode("utf-8-sig"))
            entries = msgspec.convert(tables, _File).token
        except (UnicodeDecodeError, tomllib.TOMLDecodeError, msgspec.ValidationError) as error:
            raise WrongSettings(
                f"{self._path}: {error}", hint="see the tokens file's format in the reference"
            ) from None
        principals = {}
        for entry in entries:
            if not _SHA256.fullmatch(entry.sha256):
                raise WrongSettings(f"{self._path}: the sha256 of {entry.name!r} is not 64 lower-case hex digits")
            principals[entry.sha256] = Principal(
                name=entry.name,
                admin=entry.admin,
                projects=tuple(filter(None, map(project_name, entry.projects))),
                permissions=entry.permissions,
                groups=entry.groups,
            )
        return principals


if TYPE_CHECKING:  # mypy checks the plugin against each of these interfaces
    from ffd.plugins import ports

    _auth: type[ports.Auth] = TokenAuth
