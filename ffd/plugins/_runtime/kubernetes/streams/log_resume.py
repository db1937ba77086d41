"""Resume a pod's log: drop lines that are already stored, and detect gaps caused by log rotation.

Suppose that the stored log ends with the lines A and B, and the caller requests the log again from B's timestamp:

    response A B C    The overlap is dropped and C is appended.
    response E F      E and F are appended after a gap marker, unless they directly follow a file that was fully read.

The kubelet rotates log files and serves only the newest. A stream moves to the next file correctly only if it reached
the end of the previous file before the rotation. Otherwise the stream may stall, skip a file or repeat a file, and it
still ends normally when the program exits.

When a high-volume stream pauses or ends (`may_have_rotated`), the caller therefore reconnects from the last stored
line. It first requests only the file's tail, and then the whole file if the tail is too short (`needs_full_read`).

This module performs no I/O.
"""

from __future__ import annotations

import re
from datetime import datetime
from functools import lru_cache

import msgspec

PART_BYTES = 64 << 10  # Longer lines are emitted in parts, because a progress bar can stay on one line for hours.
MIN_ROTATION_BYTES = 1 << 20  # A log file is not rotated before it reaches this size, including timestamps.
ONE_FILE_BYTES = 48 << 10  # A log of this size fits in one file, even if timestamps are added to very short lines.
SLOW_BYTES = 100 << 10  # Even a busy node sends more bytes per second than this when it has a backlog.
# Minimum time between rotations. The kubelet checks every 10 seconds (`containerLogMonitorInterval`).
MIN_ROTATION_INTERVAL_NS = 9_000_000_000
DISORDER_NS = 100_000_000  # Lines from stdout and stderr can be stored out of timestamp order by this much.
MIN_OVERLAP_BYTES = 20  # An overlap of this many bytes is assumed not to be a coincidence.
SECOND_NS = 1_000_000_000
# Do not change this marker. Its length affects the byte offsets at which an upgraded daemon resumes a log.
GAP = b"\n[ffd] lines may be missing here: nobody read this log in time\n"
LINE = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d) ")
# Error messages with which the kubelet ends a log stream. They can start in the middle of a line.
KUBELET_ERROR = re.compile(
    rb"(unable to retrieve container logs for |rpc error: code = \w+ desc = |context cancelled|container status is nil"
    rb"|failed to (try resolving symlinks|(open|read|tail \S+ lines of|seek \S+ in|reset seek in) log file"
    rb"|watch directory|create fsnotify watcher|get parse function)).*",
    re.DOTALL,
)


class Position(msgspec.Struct):
    """The position from which to resume reading a pod's log.

    Attributes:
        at_ns: The latest timestamp among the stored lines.
        count: The number of stored lines from the first line with that timestamp onward. A resumed response repeats
            these lines, so they must be skipped.
        size_bytes: The size of the stored log at this position.
        is_end: 1 if log collection has finished, otherwise 0.
    """

    at_ns: int = 0
    count: int = 0
    size_bytes: int = 0
    is_end: int = 0


@lru_cache(maxsize=1_000)
def _second_ns(text: bytes, zone: bytes) -> int:
    offset = "+00:00" if zone == b"Z" else zone.decode()
    return int(datetime.fromisoformat(text.decode() + offset).timestamp()) * SECOND_NS


class LineReader:
    """A parser for one pod log response that strips timestamps and drops the lines that are already stored.

    Lines without a timestamp are error messages from the kubelet. They are dropped and set `has_kubelet_error`.

    Args:
        position: The last saved resume position.
        size_bytes: The current size of the stored log, which may extend beyond `position`.
        read_up_ns: The last timestamp of the previous response if it reached the end of a log file, otherwise 0.
        opened_ns: The time at which this request was sent.
        is_tail: Whether the request asked only for the last lines of the file.
        gap_after_ns: If the log's very first line is later than this, earlier lines may have been rotated away.
    """

    def __init__(
        self,
        position: Position,
        size_bytes: int,
        read_up_ns: int = 0,
        opened_ns: int = 0,
        is_tail: bool = False,
        gap_after_ns: int | None = None,
    ) -> None:
        self.position = msgspec.structs.replace(position)
        self.has_kubelet_error = False
        self.has_new = False
        self.needs_full_read = False  # Set if the requested tail does not reach back to the stored lines.
        self._burst_bytes = 0  # Bytes received since the last second with low throughput.
        # The kubelet may have to scan past the lines that are already stored, and can miss a rotation meanwhile.
        self._scanned_bytes = MIN_ROTATION_BYTES if position.count and not is_tail else 0
        self._is_tail = is_tail
        self._gap_after_ns = gap_after_ns
        self._tick_bytes = 0
        self._opened_ns = opened_ns
        self._eof_ns = read_up_ns
        self._resume_ns = position.at_ns
        self._duplicate_count = position.count  # The number of duplicate lines expected from `_resume_ns` onward.
        self._found_resume_line = False  # Whether the line with the timestamp `_resume_ns` has been received.
        self._skip_bytes = size_bytes - position.size_bytes
        self._partial_line = b""
        self._is_mid_line = False  # Whether the last part processed ended in the middle of a line.
        self._keep_line = False

    @property
    def is_caught_up(self) -> bool:
        """Whether the reader has skipped all bytes that were already stored and is at the end of a line."""
        return self._skip_bytes == 0 and not self._is_mid_line

    @property
    def may_have_rotated(self) -> bool:
        """Whether the kubelet may have rotated the log file during this stream, causing it to stall or miss lines.

        This is assumed once a burst of output is large enough to fill a log file (`MIN_ROTATION_BYTES`).
        """
        return self._burst_bytes >= MIN_ROTATION_BYTES

    @property
    def is_lost(self) -> bool:
        """Whether log rotation may have removed lines before ffd could store them.

        A resumed response normally repeats the last stored line. If it does not, the file with that line was rotated
        away, and any unread rest of that file is lost. Check this property only after the response has ended.
        """
        return self._duplicate_count > 0 and not self._found_resume_line and not self._eof_ns

    def tick(self) -> None:
        """Reset the rotation warning (`may_have_rotated`) if the stream has caught up. Call this about once per second.

        The stream counts as caught up if little data has arrived since the last call, because the kubelet then has no
        backlog to send.
        """
        if self._tick_bytes < SLOW_BYTES:
            self._burst_bytes = 0
        self._tick_bytes = 0

    def take(self, piece: bytes, is_last: bool = False) -> bytes:
        """Process a chunk of the response and return the bytes to append to the stored log.

        Set `is_last` at the end of the response to flush an incomplete line, which the next response may continue.
        """
        *lines, rest = (self._partial_line + piece).split(b"\n")
        text = b"".join([self._process_line(line, b"\n") for line in lines])
        if is_last:
            rest = self._strip_kubelet_error(rest)
        if rest and (is_last or len(rest) > PART_BYTES):
            text += self._process_line(rest, b"")
            rest = b""
        self._partial_line = rest
        self.position.size_bytes += len(text)
        new, self._skip_bytes = text[self._skip_bytes :], max(0, self._skip_bytes - len(text))
        self.has_new |= new != b""
        if not self._duplicate_count:
            self._burst_bytes += self._scanned_bytes + len(piece)
            self._scanned_bytes = 0
            self._tick_bytes += len(piece)
        return new

    def _strip_kubelet_error(self, rest: bytes) -> bytes:
        text = KUBELET_ERROR.sub(b"", rest)
        self.has_kubelet_error |= text != rest
        return text

    def _process_line(self, line: bytes, end: bytes) -> bytes:
        prefix = b""
        if not self._is_mid_line:
            match = LINE.match(line)
            self.has_kubelet_error |= match is None and line != b""
            marker = self._advance(match) if match else None
            self._keep_line, prefix = marker is not None, marker or b""
            line = line[match.end() :] if match else line
        self._is_mid_line = not end
        return prefix + line + end if self._keep_line else b""

    def _advance(self, match: re.Match[bytes]) -> bytes | None:
        """Advance the resume position past one log line, and decide how to store that line.

        `match` holds the line's timestamp. Return None if the line must be skipped, e.g. as a duplicate. Otherwise,
        return the bytes to insert before the line. These are normally empty, but hold a notice (`GAP`) if earlier lines
        may be missing.
        """
        at_ns = _second_ns(match[1], match[3]) + int((match[2] or b"").ljust(9, b"0"))
        position, prefix = self.position, b""
        if not position.count and self._gap_after_ns is not None and at_ns > self._gap_after_ns:
            prefix = GAP
        if self.may_have_rotated and not self._duplicate_count:
            if at_ns < position.at_ns - DISORDER_NS:  # The stream is repeating a file.
                self._resume_ns = self._eof_ns = position.at_ns
                self._duplicate_count, self._found_resume_line = position.count, False
            # A file may have been skipped.
            elif at_ns - position.at_ns >= MIN_ROTATION_INTERVAL_NS and position.at_ns > self._opened_ns:
                prefix = GAP
        if self._duplicate_count:
            if self._found_resume_line or at_ns <= self._resume_ns:
                self._found_resume_line |= at_ns == self._resume_ns
                self._duplicate_count -= self._found_resume_line
                return None
            if self._is_tail and not self._found_resume_line:
                self.needs_full_read = True
                return None
            prefix = GAP if min(at_ns, self._opened_ns) - self._eof_ns >= MIN_ROTATION_INTERVAL_NS else b""
            position.size_bytes += self._skip_bytes
            self._duplicate_count = self._skip_bytes = 0
        position.count = 1 if at_ns > position.at_ns else position.count + 1
        position.at_ns = max(position.at_ns, at_ns)
        return prefix


def missing_tail(log: bytes, last: bytes) -> bytes:
    """Return the bytes to append to a pod's stored log when its last lines could not be fetched.

    `log` is the end of the stored log. `last` holds the final log lines, which Kubernetes keeps in a failed container's
    termination message. Return the part of `last` that is not yet in `log`. If the two do not overlap, put a notice
    (`GAP`) in front to say that lines may be missing.
    """
    for size in range(len(last), 0, -1):
        if log.endswith(last[:size]) and (size >= MIN_OVERLAP_BYTES or size in (len(last), len(log))):
            return last[size:]
    return GAP + last
