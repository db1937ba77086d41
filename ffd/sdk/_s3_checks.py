"""Make sure that the reader of an artifact in S3 gets what its producer wrote. This runs in the process of `s3_copy`.

A prefix may also hold objects of earlier runs, and ffd never deletes any. So each object is uploaded with a tag that
names its artifact's checksum, its workflow and its task. If a download does not have the expected checksum, each
object that lacks that tag is handled as follows, and the others must then have the checksum:

    The object                                        Action
    was copied by another task of the same workflow   keep it
    was copied by another run or attempt              leave it out
    has no tag, and is older than the artifact        leave it out
    has no tag, and is newer                          fail
"""

from __future__ import annotations

import hashlib
import os
import shutil
from collections.abc import Callable, Iterable
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple

from ffd.errors import Refusal
from ffd.sdk.lines import notice

TAG = "ffd-artifact"  # the name of the objects' metadata field
# The S3 error codes that no upload with the same keys and bucket can avoid. `AccessDenied` may only concern listing.
FATAL_CODES = ("InvalidAccessKeyId", "SignatureDoesNotMatch", "ExpiredToken", "InvalidToken", "NoSuchBucket")
CHANGED_HINT = (
    "use `ffd retry` to run the task that produced it again, and give each run its own `to`, e.g. with ${{ run.id }}"
)


class Origin(NamedTuple):
    """Where an object came from. The first three fields are empty if it has no tag."""

    sha256: str
    workflow: str
    task: str
    modified: datetime


class RecordingStore:
    """A bucket that remembers the origin of each object that is read from it."""

    def __init__(self, store: Any) -> None:
        self.origins: dict[str, Origin] = {}
        self.list = store.list
        self._store = store

    def get(self, key: str) -> Any:
        response = self._store.get(key)
        sha256, workflow, task = [*response.attributes.get(TAG, "").split(), "", "", ""][:3]
        self.origins[key] = Origin(sha256, workflow, task, response.meta["last_modified"])
        return response


def file_checksum(path: str) -> str:
    hasher = hashlib.sha256()
    with open(path, "rb") as file:
        while chunk := file.read(1 << 20):
            hasher.update(chunk)
    return hasher.hexdigest()


def directory_checksum(files: Iterable[tuple[str, str]]) -> str:
    """Combine (relative path, checksum) pairs as for an artifact that stays at its path."""
    return hashlib.sha256(b"".join(sorted(os.fsencode(f"{sha256}  ./{name}\n") for name, sha256 in files))).hexdigest()


def check_access(store: Any, key: str) -> None:
    """Raise `Refusal` if the server rejects the keys or lacks the bucket. An outage may be over by the upload."""
    from obstore.exceptions import BaseError

    try:
        next(iter(store.list(key.rstrip("/") or None, chunk_size=1)), None)
    except (BaseError, OSError) as error:
        if code := next((code for code in FATAL_CODES if f"<Code>{code}</Code>" in str(error)), ""):
            raise Refusal(f"the server answered {code}; check the bucket's name and the task's S3 keys") from None


def download_artifact(
    download: Callable[[Any, str, str], None], store: Any, key: str, path: str, uri: str, sha256: str
) -> None:
    """Download `key`, which is the artifact at `uri` or a part of it. Raise `Refusal` if the artifact has changed."""
    bucket, root = RecordingStore(store), uri.removeprefix("s3://").partition("/")[2]
    part = key[len(root) :].strip("/")
    try:
        if part:
            download(bucket, key, path)
            if os.path.isfile(path) and bucket.origins[key].sha256 == sha256:
                return
            _remove(path)
        whole = f"{path}.ffd-whole" if part else path  # Only the whole artifact has a known checksum.
        if sha256 == directory_checksum(()) and root.endswith("/"):
            os.makedirs(whole)  # S3 has no empty directories.
        else:
            download(bucket, root, whole)
    except Refusal as error:
        if error.code != "not_found":
            raise
        raise Refusal(f"the artifact {uri} lacks an object: {error.message}", code="not_found") from None
    if os.path.isfile(whole):
        is_intact = file_checksum(whole) == sha256
    else:
        is_intact = root.endswith("/") and _keep_own_files(whole, root, sha256, bucket.origins, uri)
    if not is_intact:
        raise Refusal(f"the artifact {uri} has changed since it was registered; {CHANGED_HINT}", code="conflict")
    if part:
        if not os.path.exists(f"{whole}/{part}"):
            raise Refusal(f"its producer did not write {part}", code="not_found")
        os.rename(f"{whole}/{part}", path)
        _remove(whole)


def _keep_own_files(path: str, prefix: str, sha256: str, origins: dict[str, Origin], uri: str) -> bool:
    """Delete the downloaded files that do not belong to the artifact. Return whether the others have its checksum."""
    found = {key[len(prefix) :]: origin for key, origin in origins.items() if key.startswith(prefix)}
    sums = {name: file_checksum(f"{path}/{name}") for name in found if os.path.isfile(f"{path}/{name}")}
    if directory_checksum(sums.items()) == sha256:
        return True
    own = {name: found[name] for name in sums if found[name].sha256 == sha256}
    if directory_checksum((name, sums[name]) for name in own) != sha256:
        return False
    producer = min(own.values(), key=lambda origin: origin.modified)
    stale = []
    for name in sorted(sums.keys() - own.keys()):
        origin = found[name]
        if not origin.sha256 and origin.modified > producer.modified:
            raise Refusal(f"the artifact {uri} has gained the object {name}; delete that object", code="conflict")
        if origin.workflow != producer.workflow or origin.task == producer.task:
            stale.append(name)
            os.unlink(f"{path}/{name}")
            with suppress(OSError):
                os.removedirs(os.path.dirname(f"{path}/{name}"))
    if stale:
        notice(f"left out {len(stale)} of the objects in {uri}, such as {stale[0]}: its producer did not write them")
    return True


def _remove(path: str) -> None:
    if os.path.isdir(path):
        shutil.rmtree(path)
    else:
        os.unlink(path)
