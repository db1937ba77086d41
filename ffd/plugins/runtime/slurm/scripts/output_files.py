"""Find the files to which Slurm writes a job's output, and read them while they grow."""

import os
import re
import stat
import zlib

import msgspec

from ffd.plugins.runtime.slurm.scripts.status import Row

CHUNK_BYTES = 1 << 20
CHECKED_BYTES = 4_096
NO_INDEX = "4294967294"  # what %a gives outside an array
MAX_WIDTH = 10


class Position(msgspec.Struct, frozen=True, array_like=True):
    """How far a file has been read.

    `checksum` covers the bytes just before `offset`. If they change, the file was rewritten, for example by a requeued
    job, and must be read from its start.
    """

    offset: int = 0
    checksum: int = 0


def paths_of(row: Row) -> list[str]:
    """Return the stdout and stderr paths of a job or array element, or [] if it has not started or they are unknown.

    Slurm reports only patterns such as `%x-%j.out`, so this function expands them.
    """
    description = row.description
    # A label is `17`, `17_3` in an array, or `17+1` in a heterogeneous job, whose script runs only in part 0.
    is_without_script = row.label.partition("+")[2] not in ("", "0")
    if description is None or not row.has_started or is_without_script:
        return []
    array_id, _, index = row.label.removesuffix("+0").partition("_")
    numbers = {"A": array_id, "a": index or NO_INDEX, "j": row.id, "J": row.id, "n": "0", "t": "0"}
    numbers["b"] = numbers["a"][-1]
    numbers["r"] = str(row.restarts_count)
    names = {"%": "%", "N": row.host.partition(".")[0], "s": "batch", "u": description.user, "x": description.name}

    def expand(match: re.Match[str]) -> str:
        width, letter = match.groups()
        if letter in numbers:
            return numbers[letter].zfill(min(int(width or 0), MAX_WIDTH))
        return names.get(letter, match[0])

    # For an array without --output, squeue names the file of a plain job.
    defaults = ("", *(os.path.join(description.directory, f"slurm-{each}.out") for each in (row.id, array_id)))
    paths = []
    for pattern in (description.stdout, description.stderr or description.stdout):
        if pattern in defaults:
            pattern = "slurm-%A_%a.out" if index else "slurm-%j.out"
        pattern = pattern.removeprefix(f"{description.directory}/")
        if "\\" in pattern:
            name = pattern.replace("\\", "")
        else:
            name = re.sub(r"%(\d{0,9})(.)", expand, pattern)
        paths.append(os.path.join(description.directory, name))
    return list(dict.fromkeys(paths))


def read_lines(path: str, position: Position, since_s: int, is_final: bool) -> tuple[bytes, Position]:
    """Return a file's next lines and the position after them. Raise OSError if it cannot be read.

    Two things are read only if `is_final` is set: an unfinished last line, and a file that has not changed since the
    Unix time `since_s`, which may still have an earlier job's output.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)  # Opening refreshes the size on NFS.
    try:
        status = os.fstat(descriptor)
        if not stat.S_ISREG(status.st_mode) or (status.st_mtime < since_s and not is_final):
            return b"", position
        if position != _position_at(descriptor, position.offset):
            position = Position()
        data = os.pread(descriptor, CHUNK_BYTES, position.offset)
        lines_bytes = max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
        if lines_bytes or not (is_final or len(data) == CHUNK_BYTES):
            data = data[:lines_bytes]
        return data, _position_at(descriptor, position.offset + len(data))
    finally:
        os.close(descriptor)


def _position_at(descriptor: int, offset: int) -> Position:
    start = max(0, offset - CHECKED_BYTES)
    return Position(offset, zlib.crc32(os.pread(descriptor, offset - start, start)))
