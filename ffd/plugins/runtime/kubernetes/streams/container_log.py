"""Read the log that the kubelet keeps of a task's container, as a fallback for the log that ffd's sidecar sends.

`pod_logs` completes a log with `read_tail` and `continuation`, and `silence_check` calls `last_printed_ms`.

The kubelet reports some errors as the text of a successful response. Each request therefore asks for timestamps, which
only real lines have.
"""

import asyncio
import re
from datetime import datetime

from ffd.errors import PluginError, Unavailable
from ffd.plugins.runtime.kubernetes.client.api import Api, Refused
from ffd.plugins.runtime.kubernetes.pod_status import CONTAINER

GAP = b"\n[ffd] lines may be missing here: nobody read this log in time\n"
TAIL_LINES_COUNT, TAIL_BYTES = 10_000, 1 << 20  # The most that is taken from the container's log.
LAST_BYTES = 4096  # More than the size of the log excerpt in a termination message.
MIN_OVERLAP_BYTES = 20  # An overlap of this many bytes is assumed not to be a coincidence.
PEEK_TIMEOUT_S = 10.0
PEEK_BYTES = 64  # More than a line's timestamp.
MAX_CONCURRENT_READS = 16
_TIMESTAMP = re.compile(rb"^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(?:\.\d{1,9})?(?:Z|[+-]\d\d:\d\d)) ", re.MULTILINE)
# The messages with which the kubelet ends a response. They can start in the middle of a line.
_KUBELET_ERROR = re.compile(
    rb"unable to retrieve container logs for |rpc error: code = \w+ desc = |context cancelled|container status is nil"
    rb"|failed to (try resolving symlinks|(open|read|tail \S+ lines of|seek \S+ in|reset seek in) log file"
    rb"|get parse function)"
)


async def last_printed_ms(api: Api, pod_path: str) -> int | None:
    """Ask the kubelet when a task last printed. Return 0 if its log is empty, and None without an answer."""
    query = {"container": CONTAINER, "timestamps": "true", "tailLines": "1", "limitBytes": str(PEEK_BYTES)}
    try:
        async with asyncio.timeout(PEEK_TIMEOUT_S), api.stream(f"{pod_path}/log", query, 0) as chunks:
            text = b"".join([chunk async for chunk in chunks])
    except PluginError, Refused, Unavailable, TimeoutError:
        return None
    if match := _TIMESTAMP.match(text):
        return int(datetime.fromisoformat(match[1].decode()).timestamp() * 1000)
    return None if text else 0


async def read_tail(api: Api, pod_path: str, silence_s: float) -> bytes:
    """Return the last lines that a task has printed, or nothing if the kubelet no longer has them."""
    query = {"container": CONTAINER, "timestamps": "true", "tailLines": str(TAIL_LINES_COUNT)}
    response = bytearray()
    async with api.stream(f"{pod_path}/log", query, silence_s) as chunks:
        async for chunk in chunks:
            response += chunk
            del response[: -2 * TAIL_BYTES]  # This leaves room for the timestamps.
    return without_timestamps(bytes(response))[-TAIL_BYTES:]


def without_timestamps(response: bytes) -> bytes:
    """Return the output in a response, or nothing if it ends with an error of the kubelet."""
    last_line = response.removesuffix(b"\n").rpartition(b"\n")[2]
    is_unmarked = len(last_line) < TAIL_BYTES and not _TIMESTAMP.match(last_line)  # A longer line may have been cut.
    if is_unmarked or (not response.endswith(b"\n") and _KUBELET_ERROR.search(last_line)):
        return b""
    return _TIMESTAMP.sub(b"", response)


def continuation(stored: bytes, tail: bytes) -> bytes:
    """Return what to append to a log that ends with `stored`, given the last lines of the container's log.

    stored   tail
    A B      A B C D      C D
    A B      B C D        C D
    A B      D            a gap marker, and D
    A A      A A A D      a gap marker, and D, because the place is ambiguous
    """
    start = tail.rfind(stored) if len(stored) >= MIN_OVERLAP_BYTES or tail.startswith(stored) else -1
    if not stored or start < 0:
        return missing_tail(stored, tail[:LAST_BYTES]) + tail[LAST_BYTES:]
    return (b"" if tail.find(stored) == start else GAP) + tail[start + len(stored) :]


def missing_tail(stored: bytes, last: bytes) -> bytes:
    """Return the part of the lines `last` that does not overlap `stored`, or else all of them after a gap marker."""
    for size in range(len(last), 0, -1):
        if stored.endswith(last[:size]) and (size >= MIN_OVERLAP_BYTES or size in (len(last), len(stored))):
            return last[size:]
    return GAP + last
