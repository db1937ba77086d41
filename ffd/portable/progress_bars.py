r"""Drop most redraws of progress bars from a task's output, before it is written to the log.

A bar that is redrawn ten times a second prints over 1 GB in two weeks. Its log keeps one state every `INTERVAL_S`.
A larger limit alone would let a few such runs fill the disk, and thinning a stored log would move readers' offsets.

A *state* is text after a carriage return. Its *shape* is that text without numbers, punctuation and drawing characters.
A state is dropped only if all of these hold:

* The next thing that the program prints in the same row is a state of the same shape, or blanks that erase it.
* That shape has already replaced itself `REPEATS_COUNT` times, with UTF-8 text that changed each time.
* The output is longer than `EXACT_BYTES`, and does not arrive like a copied file: with NUL or `BULK_BYTES` at once.

    \r 8%|# | loss=0.4                   dropped
    \r 9%|# | loss=0.3                   kept, because the next state has other letters
    \r 9%|# | loss=0.3 WARNING overflow  kept, for the same reason
    \r10%|##| loss=0.3\n                 kept, because it is a finished line

tqdm draws a nested bar N rows further down, with N newlines before the state and N times "cursor up" after it. These
belong to the state. All other bytes pass in their order.

A bar's latest state is *held*: it is not written until other text or the next `INTERVAL_S` releases it.

Two things are added. `NOTICE` marks where thinning begins. While only held states arrive, the log gets a carriage
return each `ALIVE_S`, because `timeout.idle` looks at when a log last grew.

The process supervisor loads this module without its package, so it may import only the standard library.
"""

from __future__ import annotations

import re
from typing import NamedTuple

EXACT_BYTES = 4 << 20
BULK_BYTES = 16 << 10  # This also bounds the cost: a program that outruns the thinner fills its pipe, and so skips it.
REPEATS_COUNT = 20
MAX_SHAPES_COUNT = 256
INTERVAL_S = 5.0
ALIVE_S = 1.0
POLL_S = 0.25  # How long the start of a nested state waits for its end, and how often `feed` must be called meanwhile.
NOTICE = b"\n[ffd] from here on, this log keeps one state of a progress bar every %d seconds\n" % INTERVAL_S

_UP = b"\x1b[A"
_TEXT = rb"[\b\t\x1b -~\x80-\xff]"
_STATE = rb"\r(%s{1,4096})" % _TEXT
_NESTED_STATE = rb"((?:\r?\n){1,32})\r(%s{1,4096}?)\r?((?:\x1b\[A)+)" % _TEXT
_NESTED_START = rb"(?:\r?\n){1,32}(?:\r%s{0,4096}(?:\r[\x1b\[A]{0,96})?)?" % _TEXT
_NOT_IN_SHAPE = b"\b\t 0123456789e!\"#$%&'()*+,-./:;<=>?@[\\]^_`{|}~"  # `e` comes and goes with exponents.
_DRAWING = rb"\xe2[\x94-\x97\xa0-\xa3][\x80-\xbf]"  # box drawing, blocks, geometric shapes and Braille, in UTF-8
_FULL_BLOCK = "█".encode()


class _Held(NamedTuple):
    """The latest state of a row. `shape` is None for blanks."""

    shape: bytes | None
    data: bytes


class BarThinner:
    """A filter for one stream of output, which arrives in arbitrary pieces.

    While `is_holding` is true, call `feed` at least every `POLL_S`, with no bytes if necessary. End with `flush`.
    """

    def __init__(self) -> None:
        self._fed_bytes = 0
        self._ready: list[bytes] = []  # what the current call returns
        self._held: dict[int, _Held] = {}  # by row, oldest first
        self._undecided = b""  # the end of the input, if it may be the start of a state
        self._last: dict[int, tuple[bytes, bytes]] = {}  # each row's shape and text, since the last other text
        self._repeats: dict[bytes, int] = {}  # by shape
        self._follows_state = False
        self._has_dropped = False
        self._now_s = 0.0
        self._undecided_at_s = 0.0
        self._shown_at_s = 0.0  # when a held state was last passed on
        self._written_at_s = 0.0

    @property
    def is_holding(self) -> bool:
        return bool(self._held or self._undecided)

    def feed(self, chunk: bytes, now_s: float) -> bytes:
        """Return what to append to the log, after `chunk` has arrived at the monotonic time `now_s`."""
        self._fed_bytes += len(chunk)
        if self._fed_bytes <= EXACT_BYTES:
            return chunk
        self._now_s = now_s
        if len(chunk) >= BULK_BYTES or b"\0" in chunk:
            return self.flush() + chunk
        if not (self._follows_state or self._undecided or b"\r" in chunk):
            return chunk

        if chunk:
            self._parse(chunk)
        if now_s - self._shown_at_s >= INTERVAL_S:
            self._release_held()
        wait_s = INTERVAL_S if self._undecided == b"\r" else POLL_S  # Some bars print it after each state.
        if self._undecided and now_s - self._undecided_at_s >= wait_s:
            return self.flush()
        if chunk and self._held and not self._ready and now_s - self._written_at_s >= ALIVE_S:
            self._ready.append(b"\r")
        return self._take_ready()

    def flush(self) -> bytes:
        """Return all that is held back."""
        self._release_held()
        self._add_text(self._undecided)
        self._undecided = b""
        return self._take_ready()

    def _parse(self, chunk: bytes) -> None:
        """Split the new input into states and other text, and keep its end if that could still become a state."""
        data = self._undecided + chunk
        position = 0
        while position < len(data):
            if self._follows_state and data.startswith((b"\n", b"\r\n"), position):
                nested = re.compile(_NESTED_STATE).match(data, position)
                if nested and (row := nested[1].count(b"\n")) == nested[3].count(_UP):
                    self._add_state(row, nested[2], nested[0])
                    position = nested.end()
                    continue
                if re.compile(_NESTED_START).fullmatch(data, position):
                    break
            state = re.compile(_STATE).search(data, position)
            if state is None:
                end = len(data.removesuffix(b"\r"))
                self._add_text(data[position:end])
                position = end
                break
            self._add_text(data[position : state.start()])
            self._add_state(0, state[1], state[0])
            position = state.end()
        if position or not self._undecided:
            self._undecided_at_s = self._now_s
        self._undecided = data[position:]

    def _add_state(self, row: int, text: bytes, data: bytes) -> None:
        """Hold a state or pass it on. `data` is its `text` with the cursor's movements."""
        self._follows_state = True
        text = text.rstrip(b"\b")
        if text.strip(b" "):
            shape = _shape_of(text)
            is_bar = self._count_repeat(row, shape, text)
        else:
            shape = None
            is_bar = row in self._held
        if not is_bar:
            self._release_held()
            self._ready.append(data)
            return
        if previous := self._held.get(row):
            if shape is None or previous.shape in (None, shape):
                self._drop_held(row)
            else:
                self._release_held()
        self._held[row] = _Held(shape, data)

    def _count_repeat(self, row: int, shape: bytes, text: bytes) -> bool:
        """Record a row's new state, and return whether its shape is known to be that of a bar."""
        last_shape, last_text = self._last.get(row, (None, b""))
        self._last[row] = (shape, text)
        repeats_count = self._repeats.get(shape, 0)
        if repeats_count >= REPEATS_COUNT:
            return True
        has_moved = shape == last_shape and not last_text.startswith(text)  # The rest of `text` may follow.
        if has_moved and text.decode(errors="ignore").encode() == text:
            if len(self._repeats) >= MAX_SHAPES_COUNT:
                self._repeats.clear()
            self._repeats[shape] = repeats_count + 1
        return False

    def _add_text(self, text: bytes) -> None:
        if text.strip(b"\b"):
            self._release_held()
            self._ready.append(text)
            self._last.clear()
            self._follows_state = False
        elif text and self._held:  # Keras prints backspaces between two states.
            row, state = self._held.popitem()
            self._held[row] = _Held(state.shape, state.data + text)
        elif text:
            self._ready.append(text)

    def _drop_held(self, row: int) -> None:
        del self._held[row]
        if not self._has_dropped:
            self._has_dropped = True
            self._ready.append(NOTICE)

    def _release_held(self) -> None:
        for state in self._held.values():
            self._ready.append(state.data)
            if state.shape is not None:
                self._shown_at_s = self._now_s
        self._held.clear()

    def _take_ready(self) -> bytes:
        data = b"".join(self._ready)
        self._ready.clear()
        if data:
            self._written_at_s = self._now_s
        return data


def _shape_of(text: bytes) -> bytes:
    shape = text.replace(_FULL_BLOCK, b"").translate(None, _NOT_IN_SHAPE)
    return shape if shape.isascii() else re.sub(_DRAWING, b"", shape)
