"""The interface of the blob store, an object store for data that is too large for the database.

The first segment of a key says who owns the object:

    projects/   code snapshots, lock files and stored artifacts (see `daemon.project_blobs`)
    logs/       logs of finished workflows
    archive/    expired workflows

Garbage collection touches only `projects/`. The backends are in `ffd.plugins.blobs`, and
`ffd.testing.conformance.blobs` has their test suite.
"""

import re
from collections.abc import AsyncIterable, AsyncIterator
from typing import NamedTuple, Protocol

from ffd.errors import Refusal

KEY_CHARS = 900  # object stores allow 1,024 bytes, including the configured prefix
_KEY = re.compile(r"[\w=,@-][\w.=,@-]{0,254}(/[\w=,@-][\w.=,@-]{0,254})*", re.ASCII)


class BlobInfo(NamedTuple):
    """The metadata of a stored object."""

    key: str
    size: int
    modified_at_ms: int


class BlobStore(Protocol):
    """A key-value store for objects, which several daemons may use at once.

    A key is a path such as `logs/12/train.gz` (see `check_key`). No key may be the parent path of another key.

    Any method may raise `Unavailable` for a temporary failure, or `PluginError` for a problem that the operator must
    fix.
    """

    async def put(self, key: str, data: bytes | AsyncIterable[bytes]) -> None:
        """Create or replace an object atomically, and return once it is durable.

        If iterating over `data` raises an exception, nothing changes and the exception propagates. Raises `Refusal`
        (`storage_full`) if there is no space.
        """
        ...

    async def get(self, key: str, start: int = 0, end: int | None = None) -> bytes:
        """Return an object's bytes like the slice `[start:end]`. Raise `Refusal` (`not_found`) if it is missing."""
        ...

    async def head(self, key: str) -> BlobInfo | None:
        """Return an object's metadata, or None if it is missing."""
        ...

    def list(self, prefix: str) -> AsyncIterator[BlobInfo]:
        """Yield all objects below `prefix`, which ends with a slash, in no particular order."""
        ...

    async def delete(self, key: str) -> None:
        """Delete an object if it exists."""
        ...

    async def presigned_url(self, key: str, life_s: float) -> str:
        """Return a URL that serves the object without credentials for `life_s` seconds, or "" if unsupported."""
        ...


def check_key(key: str) -> str:
    """Return `key` if it means the same to every backend, or raise `Refusal`.

    Its segments consist of letters, digits and `_.=,@-`, and do not start with a dot.
    """
    if len(key) > KEY_CHARS or not _KEY.fullmatch(key):
        raise Refusal(f"invalid blob key {key[:200]!r}", field="key")
    return key


def missing_object(key: str) -> Refusal:
    return Refusal(f"the blob store has no object {key}", code="not_found")
