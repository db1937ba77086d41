"""Tests for the gRPC API over a real socket: queries, commands, limits, deadlines, tokens and health checks."""

import asyncio
import os
import random
import resource
import struct
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from grpclib.health.v1.health_grpc import HealthStub
from grpclib.health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from support.api.scripted import HELLO, FixedAuth, ScriptedEngine, channel, served

from ffd.api.connections.listen import Tls
from ffd.api.limits import ApiLimits
from ffd.core.commands import Cancel, NodesMarked, Retry, SetPriority, Submit
from ffd.core.model import AttemptId, Rows
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins.ports import Principal
from ffd.proto.ffd.v1 import tasks_pb2
from ffd.proto.ffd.v1 import workflows_pb2 as pb
from ffd.proto.ffd.v1.cluster_grpc import ClusterStub
from ffd.proto.ffd.v1.cluster_pb2 import SnapshotRequest
from ffd.proto.ffd.v1.tasks_grpc import TasksStub
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.protocol.address import parse_address
from ffd.protocol.problem import DocumentRefusal, from_grpc
from ffd.protocol.shapes import Submission

pytestmark = [pytest.mark.anyio, pytest.mark.process]
ATTEMPT = AttemptId(1, "train", 0, 2)


async def error_from(call: Any) -> FfdError:
    with pytest.raises(GRPCError) as error:
        await call
    return from_grpc(error.value)


# ------------------------------------------------------------------------------------------------------------ pages


async def test_submit_and_read_back(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        result = await client.submit(HELLO, params={}, labels={"a": "b"}, priority=7)
        assert (result.handle, result.project, result.duplicate) == ("hello.1", "default", False)
        assert await client.get("hello") == daemon.engine.pages[1]
        assert await client.spec("hello.1") == {"name": "hello", "tasks": []}
        assert (await client.why("1", "t", 3)).subject == "1/t[3]"
        assert (await client.why("1", "t")).subject == "1/t[-1]"
        (command,) = daemon.engine.commands
        assert isinstance(command, Submit)
        assert (command.priority, command.labels, command.spec.name) == (7, {"a": "b"}, "hello")
        assert command.by


async def test_lists_are_paginated(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        for number in range(25):
            daemon.engine.add(f"w{number}", state="failed" if number % 2 else "running")
        first = await client.list(limit=10)
        second = await client.list(limit=10, before=first[-1].id)
        assert [page.id for page in first + second] == list(range(25, 5, -1))
        assert {page.state for page in await client.list(states=["failed"])} == {"failed"}
        daemon.engine.add_task(1, "a", items=3)
        daemon.engine.add_task(1, "b")
        assert [page.name for page in await client.tasks("w0", after="a")] == ["b"]
        assert [page.name async for page in client.all_tasks("w0")] == ["a", "b"]
        assert [page.item for page in await client.items("w0", "a", after=0)] == [1, 2]
        assert [page.item for page in await client.items("w0", "a")] == [0, 1, 2]


async def test_page_size_over_the_limit_is_rejected(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(page_count=5)) as daemon, daemon.client() as client:
        daemon.engine.add()
        with pytest.raises(Refusal) as raised:
            await client.list(limit=1_001)
        assert (raised.value.code, raised.value.field) == ("invalid", "limits.page_count")


async def test_client_handles_a_lower_server_page_limit(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(page_count=2)) as daemon, daemon.client() as client:
        for number in range(5):
            daemon.engine.add(f"w{number}")
        for number in range(5):
            daemon.engine.add_task(5, f"t{number}", items=5)
        assert [page.id for page in await client.list(limit=4)] == [5, 4, 3, 2]
        assert [page.name for page in await client.tasks("w4")] == [f"t{number}" for number in range(5)]
        assert [page.item for page in await client.items("w4", "t0")] == [0, 1, 2, 3, 4]


async def test_client_reassembles_pages_split_by_size(tmp_path: Path) -> None:
    large = {"x": "y" * 1_000}
    async with served(tmp_path, limits=ApiLimits(reply_bytes=2_500)) as daemon, daemon.client() as client:
        for number in range(7):
            daemon.engine.add(f"w{number}", params=large)
        for number in range(7):
            daemon.engine.add_task(7, f"t{number}", items=7, outputs=large)
        assert [page.id for page in await client.list(limit=6)] == [7, 6, 5, 4, 3, 2]
        assert [page.name for page in await client.tasks("w6", limit=0)] == [f"t{number}" for number in range(7)]
        assert [page.name async for page in client.all_tasks("w6")] == [f"t{number}" for number in range(7)]
        assert len(await client.items("w6", "t0", after=2)) == 4
        async with channel(daemon) as connection:
            reply = await WorkflowsStub(connection).List(pb.ListRequest())
            assert (len(reply.workflows), reply.more) == (2, True)
    async with served(tmp_path, limits=ApiLimits(reply_bytes=1)) as daemon, daemon.client() as client:
        daemon.engine.add("w", params=large)
        assert len(await client.list()) == 1  # a page has at least one row, however large


async def test_unknown_workflows_and_tasks_are_not_found(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.add()
        for call in (client.get("nope"), client.cancel("nope"), client.tasks("nope"), client.items("hello", "nope")):
            with pytest.raises(Refusal) as raised:
                await call
            assert raised.value.code == "not_found"
        with pytest.raises(Refusal) as raised:
            await client.get("x" * 5_000)
        assert raised.value.field == "limits.name_chars"


# ---------------------------------------------------------------------------------------------------------- control


@pytest.mark.safety
async def test_control_commands_carry_caller_arguments_and_idempotency_key(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.add("llm", "research/llm")
        done = await client.cancel("llm", now=True, key="k1")
        assert (done.workflow, done.handle, done.duplicate) == (1, "llm.1", False)
        assert (await client.cancel("llm", now=True, key="k1")).duplicate
        with pytest.raises(Refusal) as raised:
            await client.cancel("llm", now=False, key="k1")
        assert raised.value.code == "conflict"
        await client.set_priority("llm", 900)
        await client.suspend("llm")
        await client.resume("llm")
        await client.retry("llm")
        commands = daemon.engine.commands
        assert [type(command).__name__ for command in commands] == [
            "Cancel",
            "SetPriority",
            "Suspend",
            "Resume",
            "Retry",
        ]
        assert isinstance(commands[0], Cancel) and commands[0].now and commands[0].project == "research/llm"
        assert isinstance(commands[1], SetPriority) and commands[1].priority == 900
        assert all(command.key and command.payload_digest and command.by for command in commands)


async def test_mutating_commands_reject_a_name_used_in_several_projects(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        for project in ("one", "two"):
            daemon.engine.add("etl", project)
        changes = (
            client.cancel("etl"), client.suspend("etl"), client.resume("etl"), client.retry("etl"),
            client.set_priority("etl", 7),
        )  # fmt: skip
        for change in changes:
            with pytest.raises(Refusal) as raised:
                await change
            assert raised.value.code == "conflict"
        assert daemon.engine.commands == [] and (await client.get("etl")).project == "two"
        assert [page.ref for page in await client.list()] == ["2", "1"]
    async with served(tmp_path) as daemon, daemon.client(project="one") as client:
        other = daemon.engine.add("etl", "two")
        assert (await client.suspend(str(other.id))).workflow == other.id, "workflow IDs are unique across projects"


async def test_retry_with_an_updated_workflow_file(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.add("llm", "research/llm", "failed")
        daemon.engine.add_task(1, "old")
        assert [task.task for task in (await client.preview_retry("llm")).again] == ["old"]
        source = b"params: {n: 1}\ntasks: {a: {run: 'true'}}"
        document = Submission(source=source, params_text={"n": "5"})
        page = await client.preview_retry("llm", document=document)
        assert ([task.task for task in page.again], page.lost) == (["a"], ("n",))
        await client.retry("llm", document=document, may_lose=True, key="k1")
        assert (await client.retry("llm", document=document, may_lose=True, key="k1")).duplicate
        with pytest.raises(Refusal, match="a different request"):
            await client.retry("llm", document=Submission(source=source), key="k1")
        (command,) = daemon.engine.commands
        assert isinstance(command, Retry) and command.mended is not None
        assert (command.mended.tasks[0].name, command.given, command.may_lose) == ("a", {"n": 5}, True)
        with pytest.raises(DocumentRefusal):
            await client.retry("llm", document=Submission(source=b"tasks: {}"))


async def test_updated_workflow_file_is_resolved_with_the_existing_params(tmp_path: Path) -> None:
    source = b"""
params: {model: {type: string, required: true}, count: 1}
tasks: {a: {run: "true", resources: {gpus: "${{ params.model }}:${{ params.count }}"}}}
"""
    async with served(tmp_path) as daemon, daemon.client() as client:
        daemon.engine.add("llm", "research/llm", "failed", params={"model": "H100", "count": 4})
        await client.retry("llm", document=Submission(source=source, params_text={"count": "8"}))
        (command,) = daemon.engine.commands
        assert isinstance(command, Retry) and command.mended is not None
        resources = command.mended.tasks[0].resources
        assert (resources.gpu_types, resources.gpu_count) == (("H100",), 8)


async def test_engine_errors_reach_the_client_unchanged(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client(timeout_ms=1_000) as client:
        daemon.engine.add()
        daemon.engine.fail = Refusal("no", code="storage_full", hint="free some", field="f")
        with pytest.raises(Refusal) as raised:
            await client.cancel("hello")
        error = raised.value
        assert (error.message, error.code, error.hint, error.field) == ("no", "storage_full", "free some", "f")
        daemon.engine.fail = Unavailable("standing by", hint="not an address")
        with pytest.raises(Unavailable, match="standing by"):
            await client.cancel("hello")


async def test_stop_requires_admin(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, daemon.client() as client:
        await client.stop_daemon()
        assert daemon.stops == ["stop"]
    async with served(tmp_path, auth=FixedAuth(Principal("u", projects=("*",)))) as daemon, daemon.client() as client:
        with pytest.raises(Refusal) as raised:
            await client.stop_daemon()
        assert (raised.value.code, daemon.stops) == ("forbidden", [])


async def test_snapshot_is_chunked_and_requires_admin(tmp_path: Path) -> None:
    everything = Principal(name="u", projects=("*",))
    async with served(tmp_path, limits=ApiLimits(reply_bytes=10_000)) as daemon:
        daemon.engine.rows = Rows(
            workflows={k: b"w" * k for k in range(1, 300)}, tasks={(k, "t"): b"t" * 900 for k in range(50)},
            items={(1, "t", k): bytes(k % 200) for k in range(2_000)}, specs={"d": b"s" * 50_000}, meta={"nodes": b"n"},
        )  # fmt: skip
        async with daemon.client() as client:
            head, rows = await client.snapshot()
            assert (head.version, head.number, head.at_ms, head.policy) == ("0.1.0", 7, 1_000, b"policy")
            assert rows == daemon.engine.rows
    async with served(tmp_path / "two", auth=FixedAuth(everything)) as daemon, daemon.client() as client:
        with pytest.raises(Refusal, match="requires the admin permission"):
            await client.snapshot()


async def test_stalled_snapshot_reader_times_out(tmp_path: Path) -> None:
    """A stalled reader would otherwise keep a copy of the live state in memory and block other snapshots."""
    async with served(tmp_path, limits=ApiLimits(request_ms=200, reply_bytes=100_000)) as daemon:
        daemon.engine.rows = Rows(specs={str(k): b"s" * 100_000 for k in range(150)})
        async with channel(daemon) as slow:
            stream = await ClusterStub(slow).Snapshot.open().__aenter__()
            await stream.send_message(SnapshotRequest(), end=True)
            await stream.recv_initial_metadata()
            async with daemon.client() as client:
                head, rows = await client.snapshot()
                assert head.number == 7 and rows == daemon.engine.rows


async def test_nodes_and_gpus(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(reply_bytes=10)) as daemon, daemon.client() as client:
        daemon.engine.nodes_count = 3
        assert [page.name for page in await client.nodes()] == ["n1", "n2", "n3"], "only one node fits in each reply"
    async with served(tmp_path / "pages", limits=ApiLimits(page_count=2)) as daemon, daemon.client() as client:
        daemon.engine.nodes_count = 4
        assert [page.name for page in await client.nodes()] == ["n1", "n2", "n3", "n4"], "two nodes per page"
    async with served(tmp_path / "rest") as daemon, daemon.client() as client:
        assert [page.model for page in await client.gpus()] == ["H100"]
        assert (await client.node("n1")).holds[0].workflow == "a.1"
        assert (await client.preview_drain(["n1"])).stops[0].grace_ms == -1
        assert (await client.preview_drain(labels={"a": "b"}, grace_ms=0)).stops[0].grace_ms == 0
        assert daemon.engine.commands == []
        assert await client.cordon(["n1"], why="x") == NodesMarked(("n1",))
        assert await client.uncordon(["n1"]) == NodesMarked(("n1",))
        assert await client.drain(["n1"], key="k") == NodesMarked(("n1",), stopping_count=3)
        assert await client.drain(["n1"], key="k") == NodesMarked(("n1",), stopping_count=3, duplicate=True)
        assert [type(command).__name__ for command in daemon.engine.commands] == ["Cordon", "Uncordon", "Drain"]
        assert [page.project for page in await client.queue("other")] == ["other"]
    async with served(tmp_path, auth=FixedAuth(Principal("u", projects=("*",)))) as daemon, daemon.client() as client:
        for call in (
            client.cordon(["n1"]),
            client.uncordon(["n1"]),
            client.drain(["n1"]),
            client.preview_drain(["n1"]),
        ):
            with pytest.raises(Refusal) as raised:
                await call
            assert raised.value.code == "forbidden"


# ------------------------------------------------------------------------------------------------------------- limits


async def test_large_message_is_rejected_by_its_length_prefix(tmp_path: Path) -> None:
    """The test sends only the prefix, so the server must respond without waiting for the body."""
    async with served(tmp_path, limits=ApiLimits(message_bytes=1_000)) as daemon, channel(daemon) as connection:
        stub = WorkflowsStub(connection)
        with pytest.raises(GRPCError) as error:
            async with stub.Submit.open() as stream:
                await stream.send_request()
                await stream._stream.send_data(struct.pack(">?I", False, 2**31))
                await stream.recv_message()
        assert error.value.status is Status.RESOURCE_EXHAUSTED
        assert from_grpc(error.value).field == "limits.message_bytes"
        refusal = await error_from(stub.Submit(pb.SubmitRequest(source=b"x" * 1_001)))
        assert refusal.field == "limits.message_bytes"


async def test_malformed_messages_are_rejected(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, channel(daemon) as connection:
        stub = WorkflowsStub(connection)
        frames = {
            "not a": struct.pack(">?I", False, 3) + b"\xff\xff\xff",
            "compressed": struct.pack(">?I", True, 3) + b"abc",
            "truncated": struct.pack(">?I", False, 100) + b"abc",
            "no request message": b"",
        }
        for expected, frame in frames.items():
            with pytest.raises(GRPCError) as error:
                async with stub.Get.open() as stream:
                    await stream.send_request()
                    await stream._stream.send_data(frame, end_stream=True)
                    await stream.recv_message()
            assert expected in from_grpc(error.value).message
        assert (await error_from(stub.Submit(pb.SubmitRequest(params_json=b"{")))).field == "params"


async def test_non_grpc_traffic_does_not_affect_other_clients(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    garbage = random.Random(1).randbytes(3_000)
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    async with served(tmp_path) as daemon, daemon.client() as client:
        for bad in (b"GET / HTTP/1.1\r\n\r\n", garbage, preface + garbage, preface):
            async with await anyio.connect_unix(parse_address(daemon.unix).path) as connection:
                await connection.send(bad)
        assert (await client.status()).role == "leader"
    assert "Traceback" not in caplog.text


async def test_large_workflow_file_is_sent_in_chunks(tmp_path: Path) -> None:
    document = HELLO + b"#" * 3_000_000
    async with served(tmp_path, limits=ApiLimits(message_bytes=300_000)) as daemon, daemon.client() as client:
        assert (await client.submit(document)).handle == "hello.1"
    async with served(tmp_path, limits=ApiLimits(document_bytes=2_000_000)) as daemon, daemon.client() as client:
        with pytest.raises(Refusal) as raised:
            await client.submit(document)
        assert raised.value.field == "limits.document_bytes"


async def test_a_stream_of_parts_must_begin_with_its_header(tmp_path: Path) -> None:
    header, piece = pb.SubmitPart(header=pb.SubmitRequest()), pb.SubmitPart(source=HELLO)
    async with served(tmp_path) as daemon, channel(daemon) as connection:
        stub = WorkflowsStub(connection)
        for parts in ([piece], [header, header], [], [pb.SubmitPart(header=pb.SubmitRequest(source=HELLO))]):
            assert (await error_from(stub.SubmitStream(parts))).field == "part"
        assert (await stub.SubmitStream([header, piece])).accepted.handle == "hello.1"


async def test_deadlines_are_enforced(tmp_path: Path) -> None:
    engine = ScriptedEngine(tmp_path)
    engine.hold = anyio.Event()
    async with (
        served(tmp_path, engine=engine, limits=ApiLimits(request_ms=20)) as daemon,
        channel(daemon) as connection,
    ):
        stub = WorkflowsStub(connection)
        with pytest.raises(GRPCError) as error:
            await stub.Submit(pb.SubmitRequest(source=HELLO))  # the client sets no deadline
        assert error.value.status is Status.DEADLINE_EXCEEDED
        assert "limits.request_ms" in str(error.value.message)
        async with daemon.client(timeout_ms=20) as client:
            with pytest.raises(Unavailable, match="did not answer"):
                await client.submit(HELLO)


async def test_too_many_streams_error_names_the_limit(tmp_path: Path) -> None:
    limits = ApiLimits(watchers_count=1)
    async with (
        served(tmp_path, limits=limits) as daemon,
        daemon.client() as client,
        channel(daemon) as connection,
        anyio.create_task_group() as group,
    ):
        metadata = {"authorization": f"Bearer {daemon.task_token(ATTEMPT)}"}
        barrier = tasks_pb2.BarrierRequest(rank=1, name="b")
        group.start_soon(partial(TasksStub(connection).Barrier, barrier, metadata=metadata))
        await daemon.engine.watching.wait()  # barrier calls do not count toward the limit
        daemon.engine.add()
        first = client.watch(token="0.0")
        daemon.engine.commit({"kind": "X", "workflow": 1})
        await anext(first)
        with pytest.raises(Refusal) as raised:
            await anext(client.watch(token="0.0"))
        assert raised.value.field == "limits.watchers_count"
        await first.aclose()
        group.cancel_scope.cancel()


async def test_frames_of_an_unknown_kind_are_ignored(tmp_path: Path) -> None:
    """Some clients deliberately send unknown frames to check that the server ignores them."""
    settings, unknown, ping = b"\0\0\0\x04\0\0\0\0\0", b"\0\0\x02\x63\0\0\0\0\0hi", b"\0\0\x08\x06\0\0\0\0\0are you?"
    async with served(tmp_path, listen=("grpc://127.0.0.1:0",), http=()) as daemon:
        port = int(daemon.server.addresses[0].rpartition(":")[2])
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + settings + unknown + ping)
        with anyio.fail_after(10):
            await reader.readuntil(b"are you?")
        writer.close()


async def test_too_many_connections_are_rejected(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(connections_count=1)) as daemon, daemon.client() as client:
        await client.status()
        async with daemon.client(timeout_ms=500) as other:
            with pytest.raises(Unavailable, match="connections_count"):
                await other.status()
        await client.status()


async def test_file_descriptors_are_reserved_for_the_daemon_and_its_owner(tmp_path: Path, certificate: Tls) -> None:
    """The limit also applies to clients that never complete the TLS handshake."""
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    async with served(
        tmp_path, listen=(f"unix:{tmp_path}/s", "grpcs://127.0.0.1:0"), http=(), tls=certificate
    ) as daemon:
        with ExitStack() as files:
            lowest = max(files.enter_context(open(os.devnull)).fileno() for _ in range(200))
            files.callback(resource.setrlimit, resource.RLIMIT_NOFILE, limits)
            resource.setrlimit(resource.RLIMIT_NOFILE, (int(lowest * 1.6), limits[1]))
            port = int(daemon.server.addresses[1].rpartition(":")[2])
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with anyio.fail_after(10):
                assert await reader.read() == b""  # closed before the TLS handshake
            writer.close()
            async with daemon.client() as owner:
                await owner.status()


# -------------------------------------------------------------------------------------------------------------- tasks


@pytest.mark.safety
async def test_task_calls_apply_to_the_attempt_in_the_token(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, channel(daemon) as connection:
        stub = TasksStub(connection)
        metadata = {"authorization": f"Bearer {daemon.task_token(ATTEMPT)}"}
        inputs = await stub.GetInputs(tasks_pb2.GetInputsRequest(), metadata=metadata)
        assert (inputs.handle, inputs.outputs_json) == ("hello.1", b'{"up":{"x":2}}')
        assert inputs.checkpoint_json == b'{"step":4}'
        checkpoint = await stub.GetCheckpoint(tasks_pb2.GetCheckpointRequest(), metadata=metadata)
        assert checkpoint.value_json == b'{"step":5}'
        await stub.SetOutput(tasks_pb2.SetOutputRequest(outputs_json=b'{"loss":0.5}'), metadata=metadata)
        await stub.SaveCheckpoint(tasks_pb2.SaveCheckpointRequest(value_json=b'{"step":5}'), metadata=metadata)
        progress = tasks_pb2.ReportProgressRequest(rank=1, step=3, total=10, metrics_json=b'{"loss":0.25}')
        await stub.ReportProgress(progress, metadata=metadata)
        await stub.EmitMetrics(tasks_pb2.EmitMetricsRequest(metrics_json=b'{"lr":1}'), metadata=metadata)
        await stub.UpdateStatus(tasks_pb2.UpdateStatusRequest(status="loading"), metadata=metadata)
        beat = await stub.Heartbeat(tasks_pb2.HeartbeatRequest(), metadata=metadata)
        assert beat.stop_reason == "preempted"
        barrier = await stub.Barrier(tasks_pb2.BarrierRequest(name="loaded"), metadata=metadata)
        assert (barrier.arrived_count, barrier.released) == (2, True)
        reports = daemon.engine.reports
        assert [report.attempt for report in reports[:2]] == [ATTEMPT, ATTEMPT]
        assert reports[2:] == [
            (ATTEMPT, 1, {"loss": 0.25, "step": 3, "total": 10}),
            (ATTEMPT, 0, {"lr": 1}),
            (ATTEMPT, 0, {"status": "loading"}),
        ]


async def test_task_calls_are_checked(tmp_path: Path) -> None:
    async with served(tmp_path, limits=ApiLimits(metrics_count=2)) as daemon, channel(daemon) as connection:
        stub, workflows = TasksStub(connection), WorkflowsStub(connection)
        good = {"authorization": f"Bearer {daemon.task_token(ATTEMPT)}"}
        beat, emit = tasks_pb2.HeartbeatRequest(), tasks_pb2.EmitMetricsRequest
        assert (await error_from(stub.Heartbeat(beat))).code == "unauthenticated"
        assert (
            await error_from(stub.Heartbeat(beat, metadata={"authorization": "Bearer a.b.c"}))
        ).code == "unauthenticated"
        assert (await error_from(workflows.List(pb.ListRequest(), metadata=good))).code == "forbidden"
        assert (await error_from(stub.SetOutput(tasks_pb2.SetOutputRequest(), metadata=good))).field == "outputs"
        too_many = emit(metrics_json=b'{"a":1,"b":2,"c":3}')
        assert (await error_from(stub.EmitMetrics(too_many, metadata=good))).field == "limits.metrics_count"
        too_large = emit(metrics_json=b'{"a":%d}' % 10**400)
        assert (await error_from(stub.EmitMetrics(too_large, metadata=good))).field == "metrics"
        non_numeric = emit(metrics_json=b'{"a":"high"}')
        assert (await error_from(stub.EmitMetrics(non_numeric, metadata=good))).field == "metrics"
        assert (await error_from(stub.Heartbeat(tasks_pb2.HeartbeatRequest(rank=-1), metadata=good))).field == "rank"
        daemon.engine.superseded.add(ATTEMPT)
        assert (await error_from(stub.Heartbeat(beat, metadata=good))).code == "superseded"


# ------------------------------------------------------------------------------------------------------------- health


async def test_health_follows_the_daemons_role(tmp_path: Path) -> None:
    async with served(tmp_path) as daemon, channel(daemon) as connection:
        stub = HealthStub(connection)
        answer = await stub.Check(HealthCheckRequest(service="ffd.v1.Workflows"))
        assert answer.status == HealthCheckResponse.SERVING
        daemon.engine.page = type(daemon.engine.page)(version="0", role="standby")
        assert (await stub.Check(HealthCheckRequest())).status == HealthCheckResponse.NOT_SERVING
        assert (await error_from(stub.Check(HealthCheckRequest(service="x")))).code == "not_found"
        assert (await error_from(stub.Watch(HealthCheckRequest()))).code == "unsupported"
