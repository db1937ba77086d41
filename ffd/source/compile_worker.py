"""Compiling a large document in a process of its own, so that the daemon has its interpreter lock, its memory and its
processors for others meanwhile.

    daemon   question(data, ...)  ──stdin──►   answer_to   compiles it, as everywhere
             Answer.spec()        ◄─stdout──               gives it in pieces, each quick to decode

Called by `api.submission`, which says how many there are at once.
"""

from __future__ import annotations

import gc
import os
import sys
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from ffd.core.document import Fault, Given
from ffd.core.spec import Spec, Task, share_parts
from ffd.source import compile_source

COMMAND = (sys.executable, "-P", "-m", "ffd.source.compile_worker")
NICE = 10
PIECE_COUNT = 500  # tasks that are decoded at once, without letting others go on

_decode_tasks = msgspec.msgpack.Decoder(tuple[Task, ...]).decode


class Answer(msgspec.Struct, frozen=True):
    """`row` is the encoded Spec, b"" when there are faults. `rest` and `pieces` are the same once more; `pieces`: its
    main tasks, and its finally tasks."""

    faults: tuple[Fault, ...]
    warnings: tuple[Fault, ...]
    by_params: bool
    row: bytes = b""
    rest: Spec | None = None
    pieces: tuple[tuple[bytes, ...], tuple[bytes, ...]] = ((), ())

    def spec(self) -> Spec | None:
        """To be called in a thread: it takes a while, but never holds the interpreter lock for long."""
        if self.rest is None:
            return None
        tasks, finals = ([task for piece in group for task in _shared(piece)] for group in self.pieces)
        return replace(self.rest, tasks=tuple(tasks), finally_tasks=tuple(finals))


def _shared(piece: bytes) -> tuple[Task, ...]:
    """What equal parts took before they became one is free again for the next piece."""
    tasks = _decode_tasks(piece)
    share_parts(tasks)
    return tasks


def question(
    data: bytes, filename: str, format: str, given: Given, documents: Mapping[str, bytes] | None = None
) -> bytes:
    """What the process reads."""
    return msgspec.msgpack.encode((data, filename, format, given, documents or {}))


def answer_to(asked: bytes) -> bytes:
    """What it writes: an encoded `Answer`."""
    asked_type = tuple[bytes, str, str, Given, dict[str, bytes]]
    data, filename, format, given, documents = msgspec.msgpack.decode(asked, type=asked_type)
    compiled = compile_source(data, filename, format, given=given, documents=documents)
    spec = compiled.spec
    if spec is None:
        return msgspec.msgpack.encode(Answer(compiled.faults, compiled.warnings, compiled.by_params))
    pieces = tuple(_pieces(spec.tasks)), tuple(_pieces(spec.finally_tasks))
    rest = replace(spec, tasks=(), finally_tasks=())
    return msgspec.msgpack.encode(
        Answer((), compiled.warnings, compiled.by_params, msgspec.msgpack.encode(spec), rest, pieces)
    )


def _pieces(tasks: tuple[Task, ...]) -> Iterable[bytes]:
    return (msgspec.msgpack.encode(tasks[at : at + PIECE_COUNT]) for at in range(0, len(tasks), PIECE_COUNT))


if __name__ == "__main__":
    os.nice(NICE)
    gc.disable()  # it ends before that would pay
    sys.stdout.buffer.write(answer_to(sys.stdin.buffer.read()))
