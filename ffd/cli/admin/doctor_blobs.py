"""Check for `ffd doctor` that the blob store works, and that it has the blobs that the database refers to."""

import secrets
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING, cast

from ffd.cli.session import run_async
from ffd.errors import FfdError
from ffd.plugins.ports import Finding

if TYPE_CHECKING:
    from ffd.host.config.settings import Settings
    from ffd.plugins.blobs.s3 import S3BlobStore
    from ffd.plugins.blobs.settings import BlobSettings

SAMPLE_COUNT = 20


def check_references(settings: Settings) -> list[Finding]:
    """Check that the blob store has a sample of what the database refers to, if there is a database yet."""
    from ffd.daemon.backup.blob_check import check_references

    daemon = settings.daemon
    if daemon.store == "sqlite" and not Path(daemon.state_dir, "ffd.db").exists():
        return []
    try:
        report = run_async(lambda: check_references(settings, SAMPLE_COUNT))
    except FfdError as error:
        return [] if error.code == "not_found" else [Finding("history", "warn", f"not checked: {error.message}")]
    hint = "check [blobs], [cold_logs] and [archive], or restore a backup; `ffd fsck` checks everything"
    if report.problems or report.is_skipped:
        return [Finding("history", "fail", problem, hint) for problem in report.problems]
    return [Finding("history", "ok", f"found a sample of {report.summary}")]


def check_blobs(settings: Settings) -> list[Finding]:
    """Check that a configured blob store is usable, and that head nodes which share a store have one."""
    from ffd.daemon.bootstrap import UNSHARED_BLOBS, UNSHARED_BLOBS_HINT, has_unshared_blobs
    from ffd.plugins import registry
    from ffd.plugins.blobs import open_blob_store
    from ffd.plugins.interfaces import optional

    daemon, blobs = settings.daemon, settings.of_plugin("blobs")
    if not blobs.url:
        with suppress(FfdError):  # another check reports unknown plugins
            runtime = registry.find("runtime", daemon.runtime)
            capabilities = optional.capabilities_of(runtime, settings.of_plugin(daemon.runtime))
            if has_unshared_blobs(settings, registry.find("store", daemon.store), capabilities):
                return [Finding("blobs", "warn", UNSHARED_BLOBS, UNSHARED_BLOBS_HINT)]
        return []

    async def probe() -> str:
        """Use the store, and return how data reaches it if it is a bucket."""
        store, name = open_blob_store(blobs, Path(daemon.state_dir)), secrets.token_hex(8)
        await store.put(f"doctor/{name}", b"ffd")
        try:
            await store.get(f"doctor/{name}")
            _ = [info async for info in store.list("doctor/")]
        finally:
            await store.delete(f"doctor/{name}")
        return "" if blobs.directory else await _describe_routes(cast("S3BlobStore", store), blobs)

    try:
        route = run_async(probe)
    except FfdError as error:
        return [Finding("blobs", "fail", error.message, error.hint)]
    return [Finding("blobs", "ok", f"{blobs.url} can be written, read and listed{route}")]


async def _describe_routes(store: S3BlobStore, blobs: BlobSettings) -> str:
    """Say whether uploads and downloads bypass the daemon, and why."""
    if problem := await store.direct_upload_problem():
        text = f"; uploads pass through the daemon, because {problem}"
        if "checksum" in problem and not (blobs.unchecked_uploads or blobs.project_bytes):
            text += " (see blobs.unchecked_uploads)"
    elif store.unchecked_reason:
        text = f"; uploads go directly to the bucket with blobs.unchecked_uploads, although {store.unchecked_reason}"
    else:
        text = "; uploads go directly to the bucket, because it enforces their checksums"
    if not await store.presigned_url("doctor/unused", 60):
        text += f"; downloads pass through the daemon, because it cannot sign URLs: {store.download_problem}"
    return text
