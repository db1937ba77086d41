"""Check whether an artifact still has its registered checksum, without reading it again if it is large and untouched.

A *fingerprint* is a hash of the inode, size and change time (ctime) of every file in an artifact. It costs one `stat`
per file, and programs cannot backdate a ctime. After computing the checksum of a large artifact, ffd writes a record:

    <records>/<SHA-256 of the path>    "FINGERPRINT CHECKSUM", then the path, then a directory's file list

While the fingerprint is the same, so is the checksum. If the fingerprint differs or the record is missing, the checksum
is computed again. A `chmod` or `touch` therefore costs time, but does not invalidate the artifact.

The wrapper in `_runtime.shell_wrapper.artifacts` reads and writes the same records from the shell. On the local
runtime, it runs this file to get a fingerprint, so this module may import only the standard library:

    python -I -S checksums.py PATH
"""

from __future__ import annotations

import contextlib
import glob
import hashlib
import os
import stat
import sys
import time

MIN_RECORDED_BYTES = 1 << 20  # Reading a smaller file is as fast as looking up its record.
_OPEN_RECORD_S = 90 * 86_400  # The record of a running attempt must outlast it, even if the artifact is not there yet.

Files = dict[bytes, os.stat_result]  # By path relative to the artifact, as `find` prints it. b"" for a single file.


def is_intact(path: str, size: int, sha256: str, records: str = "") -> bool:
    """Return whether the file or directory at `path` has the given size and checksum.

    If `sha256` is empty, the artifact cannot be verified, and the result is False. `records` is the directory of the
    checksum records, or "" to use none.
    """
    try:
        files = _list_files(os.fsencode(path))
        if not sha256 or size != sum(status.st_size for status in files.values()):
            return False
        if not records or size < MIN_RECORDED_BYTES:
            return _checksum(path, files)[0] == sha256
        record, current = f"{records}/{hashlib.sha256(os.fsencode(path)).hexdigest()}", _fingerprint(files)
        with contextlib.suppress(OSError), open(record, "rb") as file:
            fingerprint, _, checksum = file.readline().decode(errors="replace").strip().partition(" ")
            if fingerprint == current:
                return checksum == sha256
        checksum, listing = _checksum(path, files)
    except (OSError, ValueError):  # ValueError: the path contains a NUL character.
        return False
    from ffd.host.atomic_file import replace_file  # not at the top, because this file also runs as a script

    with contextlib.suppress(OSError):
        os.makedirs(records, mode=0o700, exist_ok=True)
        replace_file(record, os.fsencode(f"{current} {checksum}\n{path}\n") + listing, durable=False)
    return checksum == sha256


def prune_records(records: str) -> None:
    """Delete the records in a directory whose second line is a path that no longer exists."""
    for record in glob.glob(f"{glob.escape(records)}/*"):
        with contextlib.suppress(OSError, ValueError), open(record, "rb") as file:
            _, path = file.readline(), file.readline()
            is_recent = record.endswith(".open") and time.time() - os.fstat(file.fileno()).st_mtime < _OPEN_RECORD_S
            if path.endswith(b"\n") and not is_recent and not os.path.lexists(path[:-1]):
                os.unlink(record)


def _list_files(path: bytes) -> Files:
    """List the regular files of an artifact, following symlinks as `find -L` does."""
    files: Files = {}
    root = os.stat(path)
    if stat.S_ISREG(root.st_mode):
        return {b"": root}
    pending = [(b".", frozenset({(root.st_dev, root.st_ino)}))]
    while pending:
        directory, ancestors = pending.pop()
        for name in os.listdir(os.path.join(path, directory)):
            relative = os.path.join(directory, name)
            try:
                status = os.stat(os.path.join(path, relative))
            except FileNotFoundError:
                continue  # A broken symlink.
            if stat.S_ISREG(status.st_mode):
                files[relative] = status
            elif stat.S_ISDIR(status.st_mode) and (identity := (status.st_dev, status.st_ino)) not in ancestors:
                pending.append((relative, ancestors | {identity}))
    return files


def _fingerprint(files: Files) -> str:
    entries = sorted((name, status.st_ino, status.st_size, status.st_ctime_ns) for name, status in files.items())
    return hashlib.sha256(repr(entries).encode()).hexdigest()


def _checksum(path: str, files: Files) -> tuple[str, bytes]:
    """Return an artifact's checksum. For a directory, also return the sorted `sha256sum` lines that it covers."""
    lines = []
    for name in files:
        with open(os.path.join(os.fsencode(path), name) if name else path, "rb") as file:
            digest = hashlib.file_digest(file, "sha256").hexdigest()
        if not name:
            return digest, b""
        escaped = name.replace(b"\\", b"\\\\").replace(b"\n", b"\\n")
        lines.append(b"%s%s  %s\n" % (b"\\" if escaped != name else b"", digest.encode(), escaped))
    listing = b"".join(sorted(lines))
    return hashlib.sha256(listing).hexdigest(), listing


if __name__ == "__main__":
    print(_fingerprint(_list_files(os.fsencode(sys.argv[1]))))
