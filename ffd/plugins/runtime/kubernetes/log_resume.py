"""What an answer of the log API has that a log does not have yet, and where lines may be missing.

A node keeps a log in files, and gives the newest. Who follows it is led on to the next file only if he had read all of
the last one before the node began it. Else he waits for nothing, or misses a file, or gets one twice; and when the
program ends, his answer ends as if it were whole. So after a long answer that pauses or ends (`is_unsure`) the caller
asks again from the last line known: for the last lines of the file, or for all of it if they do not go back so far
(`is_cut`). It comes again; or what comes follows on a file that was read to its end; or there is a gap.

Pure. Called by `logs`. Never here: calls, files.
"""

from __future__ import annotations

import re
from datetime import datetime
from functools import lru_cache

import msgspec

PART_BYTES = 64 << 10  # a longer line is given in parts: a progress bar may be one line for hours
FILE_BYTES = 1 << 20  # a node begins no new file before the last one has so much, with a time in each line
ONE_FILE_BYTES = 48 << 10  # a log of so much is in one file, however short its lines are
SLOW_BYTES = 100 << 10  # in a second: a busy node, too, gives more if it has more
FILE_NS = 9_000_000_000  # nor sooner after the last one: it looks every 10 s (`containerLogMonitorInterval`)
DISORDER_NS = 100_000_000  # lines to stdout and stderr may be stored in another order than their times
SURE_BYTES = 20  # so many that are the same are no accident
SECOND_NS = 1_000_000_000
GAP = b"\n[ffd] lines may be missing here: nobody read this log in time\n"
LINE = re.compile(rb"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d) ")
# With these the kubelet ends an answer when it cannot go on, in the middle of a line if that is where it was.
KUBELET_SAYS = re.compile(
    rb"(unable to retrieve container logs for |rpc error: code = \w+ desc = |context cancelled|container status is nil"
    rb"|failed to (try resolving symlinks|(open|read|tail \S+ lines of|seek \S+ in|reset seek in) log file"
    rb"|watch directory|create fsnotify watcher|get parse function)).*",
    re.DOTALL,
)


class Position(msgspec.Struct):
    """The log's first `size_bytes` are all lines up to the latest, which was written `at_ns`, and those stored after
    it: `count` with it. `is_end`: no more will come."""

    at_ns: int = 0
    count: int = 0
    size_bytes: int = 0
    is_end: int = 0


@lru_cache(maxsize=1_000)
def _second_ns(text: bytes, zone: bytes) -> int:
    offset = "+00:00" if zone == b"Z" else zone.decode()
    return int(datetime.fromisoformat(text.decode() + offset).timestamp()) * SECOND_NS


class LineReader:
    """Takes the pieces of one answer, gives what the log does not have. `position`: how far the log was known to be;
    `size_bytes`: how long it is now, which may be more. `read_up_ns`: the answer before this one was all of a file,
    whose last line is of that time. `opened_ns`: when this one began. `is_tail`: it has the last lines only.

    A line without a time is the kubelet's own, as that there is no log (`is_refused`): it is left out."""

    def __init__(
        self, position: Position, size_bytes: int, read_up_ns: int = 0, opened_ns: int = 0, is_tail: bool = False
    ) -> None:
        self.position = msgspec.structs.replace(position)
        self.is_refused = False
        self.has_new = False
        self.is_cut = False  # lines are missing before these last ones: ask for the whole file
        self._fast_bytes = 0  # have come since the last second in which little came
        # What the node may read first, of what is known already; then it may be late for the next file.
        self._passed_bytes = FILE_BYTES if position.count and not is_tail else 0
        self._is_tail = is_tail
        self._tick_bytes = 0
        self._opened_ns = opened_ns
        self._read_up_ns = read_up_ns
        self._known_ns = position.at_ns
        self._again_count = position.count  # lines that come once more, from the known one on
        self._is_found = False  # the known one has come
        self._skip_bytes = size_bytes - position.size_bytes
        self._rest = b""
        self._is_within = False  # the last part given was not the end of its line
        self._is_kept = False

    @property
    def is_level(self) -> bool:
        """Is all that was taken in the log, up to the end of a line?"""
        return self._skip_bytes == 0 and not self._is_within

    @property
    def is_unsure(self) -> bool:
        """May the node have begun a new file while more came than we could take?"""
        return self._fast_bytes >= FILE_BYTES

    @property
    def is_lost(self) -> bool:
        """At the end: the last line known did not come again, nor was its file read up."""
        return self._again_count > 0 and not self._is_found and not self._read_up_ns

    def tick(self) -> None:
        """A second has passed. If little came, then the node had no more: who follows was not behind."""
        if self._tick_bytes < SLOW_BYTES:
            self._fast_bytes = 0
        self._tick_bytes = 0

    def take(self, piece: bytes, is_last: bool = False) -> bytes:
        """`is_last`: the answer has ended. A line may go on in the next one."""
        *lines, rest = (self._rest + piece).split(b"\n")
        found = b"".join([self._text(line, b"\n") for line in lines])
        if is_last:
            rest = self._without_words_of_kubelet(rest)
        if rest and (is_last or len(rest) > PART_BYTES):
            found += self._text(rest, b"")
            rest = b""
        self._rest = rest
        self.position.size_bytes += len(found)
        new, self._skip_bytes = found[self._skip_bytes :], max(0, self._skip_bytes - len(found))
        self.has_new |= new != b""
        if not self._again_count:
            self._fast_bytes += self._passed_bytes + len(piece)
            self._passed_bytes = 0
            self._tick_bytes += len(piece)
        return new

    def _without_words_of_kubelet(self, rest: bytes) -> bytes:
        text = KUBELET_SAYS.sub(b"", rest)
        self.is_refused |= text != rest
        return text

    def _text(self, line: bytes, end: bytes) -> bytes:
        between = b""
        if not self._is_within:
            match = LINE.match(line)
            self.is_refused |= match is None and line != b""
            before = self._before(match) if match else None
            self._is_kept, between = before is not None, before or b""
            line = line[match.end() :] if match else line
        self._is_within = not end
        return between + line + end if self._is_kept else b""

    def _before(self, match: re.Match[bytes]) -> bytes | None:
        """What belongs between the log and this line: nothing, or the mark of a gap. None: the log has the line."""
        at_ns = _second_ns(match[1], match[3]) + int((match[2] or b"").ljust(9, b"0"))
        position, found = self.position, b""
        if self.is_unsure and not self._again_count:
            if at_ns < position.at_ns - DISORDER_NS:  # a file comes twice
                self._known_ns = self._read_up_ns = position.at_ns
                self._again_count, self._is_found = position.count, False
            elif at_ns - position.at_ns >= FILE_NS and position.at_ns > self._opened_ns:  # one may have been left out
                found = GAP
        if self._again_count:
            if self._is_found or at_ns <= self._known_ns:
                self._is_found |= at_ns == self._known_ns
                self._again_count -= self._is_found
                return None
            if self._is_tail and not self._is_found:
                self.is_cut = True
                return None
            found = GAP if min(at_ns, self._opened_ns) - self._read_up_ns >= FILE_NS else b""
            position.size_bytes += self._skip_bytes
            self._again_count = self._skip_bytes = 0
        position.count = 1 if at_ns > position.at_ns else position.count + 1
        position.at_ns = max(position.at_ns, at_ns)
        return found


def end_of(log: bytes, last: bytes) -> bytes:
    """What to add to a log whose end could not be read. `last`: the last lines, as Kubernetes keeps them with the exit
    code of a program that failed. Most of them may be there."""
    for size in range(len(last), 0, -1):
        if log.endswith(last[:size]) and (size >= SURE_BYTES or size in (len(last), len(log))):
            return last[size:]
    return GAP + last
