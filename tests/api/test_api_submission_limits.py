"""Test that a submission cannot keep the daemon compiling, or reach the store with a definition that is too large."""

import threading
from typing import Any

import anyio
import anyio.to_thread
import pytest

from ffd.api.limits import ApiLimits
from ffd.api.submit import submission_compiler
from ffd.compiler.tasks import TaskReader
from ffd.plugins.ports import Capabilities
from ffd.protocol.problem import DocumentRefusal
from ffd.protocol.shapes import Submission

SWEEP = Submission(source=b"tasks: {a: {foreach: range(50), use: {tasks: {b: {run: b}, c: {run: c}}}}}")


def compile_submission(request: Submission) -> Any:
    return submission_compiler.SubmissionCompiler(ApiLimits(), Capabilities()).compile(request, "")


def test_compiling_stops_when_the_request_ends(monkeypatch: pytest.MonkeyPatch) -> None:
    started, cancelled, stopped = threading.Event(), threading.Event(), threading.Event()
    read, compile_source, names = TaskReader.read, submission_compiler.compile_source, []

    def read_after_cancellation(self: TaskReader, name: str, *args: Any) -> Any:
        names.append(name)
        if name == "b":
            started.set()
            cancelled.wait(60)
        return read(self, name, *args)

    def compile_and_signal(*args: Any, **options: Any) -> Any:
        try:
            return compile_source(*args, **options)
        finally:
            stopped.set()

    async def cancel_request() -> None:
        async with anyio.create_task_group() as group:
            group.start_soon(compile_submission, SWEEP)
            await anyio.to_thread.run_sync(started.wait, 60)
            group.cancel_scope.cancel()
        cancelled.set()
        await anyio.to_thread.run_sync(stopped.wait, 60)

    monkeypatch.setattr(TaskReader, "read", read_after_cancellation)
    monkeypatch.setattr(submission_compiler, "compile_source", compile_and_signal)
    anyio.run(cancel_request)
    assert names[-1] == "b"


def test_definition_too_large_for_the_store_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(submission_compiler, "STORED_BYTES", 1_000)
    with pytest.raises(DocumentRefusal) as caught:
        anyio.run(compile_submission, SWEEP)
    assert caught.value.faults[0].message.endswith("the maximum is 1000 (limit stored_bytes)")


def test_large_definition_from_a_small_file_has_a_known_size() -> None:
    """The inbox needs the encoded definition to limit the size of a commit."""
    source = b"params: {x: ''}\ntasks: {a: {run: a, image: '${{ params.x }}'}}"
    assert len(anyio.run(compile_submission, Submission(source=source, params={"x": "x" * 50_000})).row) > 50_000
