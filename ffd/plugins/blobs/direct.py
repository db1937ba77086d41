"""The optional interface of a blob store that clients and tasks can reach directly, through presigned URLs."""

from collections.abc import Mapping, Sequence
from typing import Protocol, runtime_checkable


@runtime_checkable
class SignsTransfers(Protocol):
    async def sign_downloads(self, keys: Sequence[str], life_s: float) -> Sequence[str]:
        """Return what `presigned_url` returns for each key, at less cost."""
        ...

    async def direct_upload_problem(self) -> str:
        """Return why uploads must pass through the daemon, or "" if `sign_uploads` may be used."""
        ...

    async def sign_uploads(
        self, contents: Mapping[str, tuple[str, int]], life_s: float
    ) -> Mapping[str, tuple[str, dict[str, str]]]:
        """Return a URL and headers for each key, to upload content of the given digest and size."""
        ...
