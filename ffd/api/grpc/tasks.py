"""The `Tasks` gRPC service, which the SDK calls from inside a task. The task token identifies the calling attempt."""

import msgspec

from ffd.api.access import Access
from ffd.api.grpc.server import unary
from ffd.api.limits import check_metrics, check_name, check_non_negative
from ffd.api.operations import series, work_queue
from ffd.api.server_context import ServerContext
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.errors import Refusal
from ffd.proto.ffd.v1 import tasks_grpc
from ffd.proto.ffd.v1 import tasks_pb2 as pb
from ffd.protocol.codec import decode_map, decode_object
from ffd.protocol.shapes import BarrierState, TaskInputs
from ffd.protocol.work_queue import ValueRequest


class Tasks(tasks_grpc.TasksBase):
    def __init__(self, server: ServerContext) -> None:
        self.server = server

    @unary("inputs")
    async def GetInputs(self, access: Access, request: pb.GetInputsRequest) -> TaskInputs:
        return await access.engine.inputs(access.attempt)

    @unary("set_output")
    async def SetOutput(self, access: Access, request: pb.SetOutputRequest) -> pb.SetOutputReply:
        outputs = decode_object(request.outputs_json, "outputs")
        if not outputs:
            raise Refusal("the request must contain at least one output", field="outputs")
        rank = check_non_negative(request.rank, "rank")
        process = check_non_negative(request.process, "process")
        await access.engine.tell(OutputsReported(access.attempt, outputs, rank=rank, process=process))
        return pb.SetOutputReply()

    @unary("save_checkpoint")
    async def SaveCheckpoint(self, access: Access, request: pb.SaveCheckpointRequest) -> pb.SaveCheckpointReply:
        await access.engine.tell(CheckpointReported(access.attempt, decode_object(request.value_json, "checkpoint")))
        return pb.SaveCheckpointReply()

    @unary("get_checkpoint")
    async def GetCheckpoint(self, access: Access, request: pb.GetCheckpointRequest) -> pb.Checkpoint:
        value = await access.engine.checkpoint(access.attempt, check_non_negative(request.restart, "restart"))
        return pb.Checkpoint(value_json=b"" if value is None else msgspec.json.encode(value))

    @unary("progress")
    async def ReportProgress(self, access: Access, request: pb.ReportProgressRequest) -> pb.ReportProgressReply:
        metrics = check_metrics(decode_object(request.metrics_json, "metrics"), access.limits)
        process, batch = check_non_negative(request.process, "process"), series.decode_batch(request.points_json)
        values = {**series.latest_values(access, batch), **metrics, "step": request.step}
        if request.HasField("total"):
            values["total"] = request.total
        await access.engine.progress(access.attempt, check_non_negative(request.rank, "rank"), values)
        await series.record(access, request.rank, batch, request.step, metrics, process)
        if not request.HasField("process"):
            return pb.ReportProgressReply()
        return pb.ReportProgressReply(**msgspec.structs.asdict(await series.pace(access, request.rank, process, batch)))

    @unary("progress")
    async def UpdateStatus(self, access: Access, request: pb.UpdateStatusRequest) -> pb.UpdateStatusReply:
        status = check_name(request.status, "status", access.limits)
        await access.engine.progress(access.attempt, check_non_negative(request.rank, "rank"), {"status": status})
        return pb.UpdateStatusReply()

    @unary("progress")
    async def EmitMetrics(self, access: Access, request: pb.EmitMetricsRequest) -> pb.EmitMetricsReply:
        values = check_metrics(decode_object(request.metrics_json, "metrics"), access.limits)
        await access.engine.progress(access.attempt, check_non_negative(request.rank, "rank"), values)
        return pb.EmitMetricsReply()

    @unary("heartbeat", waits=True)
    async def Heartbeat(self, access: Access, request: pb.HeartbeatRequest) -> pb.HeartbeatReply:
        rank, wait_ms = check_non_negative(request.rank, "rank"), check_non_negative(request.wait_ms, "wait_ms")
        return pb.HeartbeatReply(stop_reason=await access.engine.heartbeat(access.attempt, rank, wait_ms))

    @unary("barrier", waits=True)
    async def Barrier(self, access: Access, request: pb.BarrierRequest) -> BarrierState:
        name = check_name(request.name, "name", access.limits)
        rank, wait_ms = check_non_negative(request.rank, "rank"), check_non_negative(request.wait_ms, "wait_ms")
        return await access.engine.barrier(access.attempt, rank, name, wait_ms)

    @unary("take_value")
    async def TakeValue(self, access: Access, request: pb.TakeValueRequest) -> pb.TakeValueReply:
        decoded = ValueRequest(
            call=request.call,
            digest=request.digest,
            count=request.count,
            is_durable=request.is_durable,
            done=request.done if request.HasField("done") else None,
            error=request.error,
            inputs=decode_map(request.inputs),
            keeps_going=request.keeps_going,
            skips_spare_workers=request.skips_spare_workers,
            has_failed=request.has_failed,
            current=request.current if request.HasField("current") else None,
            label=request.label,
            next_labels=tuple(request.next_labels),
        )
        return pb.TakeValueReply(**msgspec.structs.asdict(await work_queue.take_value(access, decoded)))
