"""Validate the code snapshot that a submission or retry names, and hash its files for cache keys.

Reading the whole archive once means that a damaged or unsafe snapshot is refused before any task holds resources.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import TYPE_CHECKING

import anyio
import anyio.to_thread

from ffd.api.connections.team_slots import TeamSlots
from ffd.api.engine import Engine
from ffd.api.limits import ApiLimits, limit_exceeded
from ffd.core.quota.teams import team_of
from ffd.core.spec import WHOLE_SNAPSHOT, Code, Spec
from ffd.errors import Refusal
from ffd.protocol.shapes import PENDING_CODE, CodeRequest, NeededFileShape, Submission

if TYPE_CHECKING:
    from ffd.portable.program_problems import NeededFile
    from ffd.sdk.snapshots.archive import Archive


READERS_COUNT = 2  # snapshots held in memory at once
REMEMBERED_COUNT = 64  # results kept for repeated submissions
ENTRY_SIGNATURE = b"PK\x01\x02"  # starts each entry of a zip archive's directory
ENTRIES_COUNT = 200_000  # an archive with more entries is refused before its directory is parsed
_DIGEST = re.compile(r"[0-9a-f]{64}")
_COMMIT = re.compile(r"[0-9a-f]{40,64}(-dirty)?")


def check_code_fields(submission: Submission) -> None:
    """Raise `Refusal` if the submission's `code` or `code_commit` is malformed."""
    code, commit = submission.code, submission.code_commit
    if code and not _DIGEST.fullmatch(code) and not (submission.dry_run and code == PENDING_CODE):
        hint = "upload the snapshot as a blob, and give its digest"
        raise Refusal("code must be a SHA-256 digest in lower-case hexadecimal", field="code", hint=hint)
    if commit and not _COMMIT.fullmatch(commit):
        raise Refusal("code_commit must be the full ID of a git commit", field="code_commit")


def code_request(
    spec: Spec, limits: ApiLimits, files: Sequence[NeededFile], checkpoints: tuple[str, ...]
) -> CodeRequest:
    code = spec.code or Code("")
    needed_files = tuple(NeededFileShape(*file) for file in files)
    return CodeRequest(code.path, code.exclude, code.include, limits.code_bytes, needed_files, checkpoints)


def missing_snapshot_error() -> Refusal:
    return Refusal(
        "the workflow file has `code`, but the request has no code snapshot",
        field="code",
        hint="use an up-to-date `ffd submit` or `ffd.submit`; with `Client.submit`, pass code=True",
    )


class SnapshotReader:
    """A reader of the snapshots in the projects' blobs. It remembers its recent digests."""

    def __init__(self, limits: ApiLimits) -> None:
        self._limits = limits
        self._readers = TeamSlots(READERS_COUNT)
        self._remembered: OrderedDict[tuple[str, bytes], dict[str, str]] = OrderedDict()

    async def inspect[T](self, engine: Engine, project: str, digest: str, work: Callable[[Archive], T]) -> T:
        """Call `work` with a snapshot, in a thread. Raise `Refusal` if the project lacks it or it is invalid."""
        await _require(engine, project, digest)
        async with self._readers.slot(team_of(project)):
            data = await engine.project_blobs().read(project, digest)
            return await anyio.to_thread.run_sync(self._open, data, work)

    async def digests(self, engine: Engine, project: str, digest: str, paths: Sequence[str]) -> dict[str, str]:
        """Return the digest of each of `paths` in a snapshot, and that of the whole tree under the key ".".

        Raise `Refusal` as `inspect` does, or if a path is not in the snapshot.
        """
        if len(paths) > (limit := self._limits.cache_files_count):
            raise limit_exceeded("cache_files_count", "`cache.files` has more entries than", limit, "list directories")
        key = (digest, sha256("\0".join(paths).encode()).digest())
        digests = self._remembered.get(key)
        if digests is None:
            digests = await self.inspect(
                engine,
                project,
                digest,
                lambda archive: {path: archive.digest(path) for path in (WHOLE_SNAPSHOT, *paths)},
            )
            self._remembered[key] = digests
            if len(self._remembered) > REMEMBERED_COUNT:
                self._remembered.popitem(last=False)
        else:
            await _require(engine, project, digest)  # the result may come from another project
        if missing := [path for path, found in digests.items() if not found]:
            raise Refusal(
                f"the workflow needs {missing[0]}, which is not in the code snapshot",
                field="code",
                hint="paths are relative to the `code` directory; run `ffd code ls FILE` to see what is left out",
            )
        return dict(digests)

    def _open[T](self, data: bytes, work: Callable[[Archive], T]) -> T:
        from ffd.sdk.snapshots.archive import Archive  # imported lazily because most daemons never need it
        from ffd.sdk.snapshots.tree import check_size

        if data.count(ENTRY_SIGNATURE) > ENTRIES_COUNT:
            raise Refusal(f"the code snapshot has more than {ENTRIES_COUNT:,} entries", code="limit", field="code")
        with Archive(data) as archive:
            check_size(archive.sizes, self._limits.code_bytes)
            return work(archive)


async def _require(engine: Engine, project: str, digest: str) -> None:
    try:
        await engine.project_blobs().require(project, digest)
    except Refusal as refusal:
        if refusal.code != "not_found":
            raise
        message = f"project {project} does not have the code snapshot {digest}"
        hint = "upload the snapshot to this project first, as `ffd submit` does"
        raise Refusal(message, code="not_found", field="code", hint=hint) from None
