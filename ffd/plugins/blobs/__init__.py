"""The backends of the blob store (`ffd.plugins.interfaces.blob_store`).

Start with `directory`, which keeps objects in files. Then read `s3`, for buckets, and `direct`, the interface for
transfers that bypass the daemon.
"""

from pathlib import Path

from ffd.errors import WrongSettings
from ffd.host.installation import extra_hint
from ffd.plugins.blobs.directory import DirectoryBlobStore
from ffd.plugins.blobs.settings import BlobSettings
from ffd.plugins.interfaces.blob_store import BlobStore


def open_blob_store(settings: BlobSettings, state_dir: Path, *, retry_s: float = 0) -> BlobStore:
    """Create the backend that `blobs.url` selects, without contacting it.

    A configured directory must exist, because a missing one may be a shared volume that is not mounted.
    With `retry_s`, a request to a bucket is retried for that long instead of three times.
    """
    if not settings.url:
        return DirectoryBlobStore(state_dir / "blobs")
    if settings.directory is not None:
        if not settings.directory.is_dir():
            raise WrongSettings(
                f"the blob directory {settings.directory} does not exist",
                field="blobs.url",
                hint="mount or create the directory",
            )
        return DirectoryBlobStore(settings.directory)
    try:
        from ffd.plugins.blobs.s3 import S3BlobStore  # imported lazily because obstore is optional
    except ImportError:
        raise WrongSettings("a bucket needs the obstore package", field="blobs.url", hint=extra_hint("s3")) from None
    return S3BlobStore(settings, retry_s)
