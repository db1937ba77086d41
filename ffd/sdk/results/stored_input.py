"""The value that `ffd.get_input` returns for a stored artifact, which downloads its content on first use."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import Any

from ffd.errors import Refusal
from ffd.sdk.context import read_env

_URI = re.compile(r"ffd://\S+/[0-9a-f]{64}")


class StoredInput(dict[str, Any]):
    """The `uri`, `size` and `sha256` of a stored artifact. `open(value)` and `value["path"]` download it.

    The processes of a replica share one copy, so they must not change it.
    """

    def __missing__(self, key: str) -> str:
        if key != "path":
            raise KeyError(key)
        return self.__fspath__()

    def __fspath__(self) -> str:
        import fcntl

        from ffd.sdk.blob_store.client import BlobClient
        from ffd.sdk.blob_store.transfer import download, parse_uri

        client, digest = BlobClient.for_program(), parse_uri(self["uri"])[1]
        path = os.path.join(read_env().spool_dir, ".inputs", digest)
        os.makedirs(os.path.dirname(path), mode=0o700, exist_ok=True)
        with open(f"{path}.lock", "wb") as lock:
            with suppress(OSError):  # the file system has no locks
                fcntl.flock(lock, fcntl.LOCK_EX)
            if os.path.exists(path):
                return path
            try:
                download(client, digest, path)
            except Refusal as error:
                if error.code != "not_found":
                    raise
                # The program may do without the artifact, so ffd does not fail the task for a lost input.
                hint = "run the task that produced this artifact again, with `ffd retry RUN/TASK`"
                raise Refusal(error.message, code=error.code, hint=hint, field=error.field) from None
        return path


def with_stored_inputs(value: Any) -> Any:
    """Return an output, or a fan-out's list of outputs, with each stored artifact as a `StoredInput`."""
    if isinstance(value, list):
        return [each if isinstance(each, list) else with_stored_inputs(each) for each in value]
    is_artifact = isinstance(value, dict) and value.keys() == {"uri", "size", "sha256"}
    return StoredInput(value) if is_artifact and _URI.fullmatch(str(value["uri"])) else value
