"""Compile a large workflow file in a subprocess, so that it does not tie up the daemon's GIL, memory and CPU time.

The daemon writes the result of `encode_request` to the worker's stdin and reads an `Answer` from its stdout. The tasks
are returned in chunks that are each quick to decode. `api.submit.submission_compiler` limits the number of workers.
"""

import gc
import os
import sys
from collections.abc import Iterable, Mapping

import msgspec
from msgspec.structs import replace

from ffd.compiler import Fault, Given
from ffd.compiler.source import compile_source
from ffd.compiler.source.used_documents import with_used_source
from ffd.core.repeats.source_files import SourceFiles
from ffd.core.spec import Spec, Task, share_parts
from ffd.host.installation import module_command

COMMAND = module_command("ffd.api.submit.compile_worker")
NICE = 10
TASKS_PER_CHUNK = 500  # Tasks per chunk. Decoding a chunk holds the GIL.

_decode_tasks = msgspec.msgpack.Decoder(tuple[Task, ...]).decode


class Answer(msgspec.Struct, frozen=True):
    """The response of a compile worker process.

    Attributes:
        by_params: Whether different parameter values could produce a different `Spec`.
        row: The complete `Spec` encoded for storage, or b"" if there are errors.
        rest: The same `Spec` without its tasks.
        pieces: The encoded chunks of the main tasks and of the `finally` tasks.
    """

    faults: tuple[Fault, ...]
    warnings: tuple[Fault, ...]
    by_params: bool
    row: bytes = b""
    rest: Spec | None = None
    pieces: tuple[tuple[bytes, ...], tuple[bytes, ...]] = ((), ())

    def spec(self) -> Spec | None:
        """Reassemble the `Spec` from its chunks, or return None if compilation failed.

        Call this in a thread. It can be slow, but it never holds the GIL for long.
        """
        if self.rest is None:
            return None
        tasks, finals = ([task for piece in group for task in _decode_chunk(piece)] for group in self.pieces)
        return replace(self.rest, tasks=tuple(tasks), finally_tasks=tuple(finals))


def _decode_chunk(piece: bytes) -> tuple[Task, ...]:
    """Decode a chunk of tasks. To save memory, make tasks with equal field values share one copy of each value."""
    tasks = _decode_tasks(piece)
    share_parts(tasks)
    return tasks


def encode_request(
    data: bytes, filename: str, format: str, given: Given, documents: Mapping[str, bytes] | None = None
) -> bytes:
    """Encode a compile request for the worker's stdin."""
    return msgspec.msgpack.encode((data, filename, format, given, documents or {}))


def handle_request(asked: bytes) -> bytes:
    """Compile the workflow in an encoded request and return the encoded `Answer`."""
    request_type = tuple[bytes, str, str, Given, dict[str, bytes]]
    data, filename, format, given, documents = msgspec.msgpack.decode(asked, type=request_type)
    compiled = compile_source(data, filename, format, given=given, documents=documents, allows_mistakes=True)
    spec = compiled.spec
    if spec is None:
        return msgspec.msgpack.encode(Answer(compiled.faults, compiled.warnings, compiled.by_params))
    spec = with_used_source(spec, SourceFiles(filename, format, data, documents))
    chunks = tuple(_encode_chunks(spec.tasks)), tuple(_encode_chunks(spec.finally_tasks))
    rest = replace(spec, tasks=(), finally_tasks=())
    return msgspec.msgpack.encode(
        Answer((), compiled.warnings, compiled.by_params, msgspec.msgpack.encode(spec), rest, chunks)
    )


def _encode_chunks(tasks: tuple[Task, ...]) -> Iterable[bytes]:
    return (
        msgspec.msgpack.encode(tasks[start : start + TASKS_PER_CHUNK])
        for start in range(0, len(tasks), TASKS_PER_CHUNK)
    )


if __name__ == "__main__":
    os.nice(NICE)
    gc.disable()  # The process is too short-lived to benefit from garbage collection.
    sys.stdout.buffer.write(handle_request(sys.stdin.buffer.read()))
