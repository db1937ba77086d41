"""Delete files that are no longer needed: copies of an exited replica's definition, and outdated metadata."""

import asyncio
import os

import anyio.to_thread

from ffd.plugins.runtime.local.files.inline_files import WRITTEN_DIR
from ffd.portable import checksums
from ffd.portable.checksums import CHECKSUMS_DIR

SUFFIXES = (".script", ".with.json")
KEPT_BYTES = 4096  # Deleting a smaller file frees little, and slows down later file creation on some file systems.


def remove_large_inputs(prefix: str) -> None:
    """Delete a replica's script and function arguments if they are large. Each item of a fan-out has its own copy."""
    for suffix in SUFFIXES:
        try:
            if os.stat(prefix + suffix).st_size > KEPT_BYTES:
                os.unlink(prefix + suffix)
        except OSError:
            pass


async def prune_path_records(root: str, interval_s: float) -> None:
    """Periodically delete the metadata, such as checksums, of artifacts and `files` that no longer exist."""
    while True:
        await asyncio.sleep(interval_s)
        for name in (CHECKSUMS_DIR, WRITTEN_DIR):
            await anyio.to_thread.run_sync(checksums.prune_records, f"{root}/{name}", abandon_on_cancel=True)
