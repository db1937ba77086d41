"""The HTTP routes that running tasks call, equivalent to the `Tasks` gRPC service.

The task token identifies the calling attempt. All calls are safe to retry. The header `Prefer: wait=SECONDS` makes
`heartbeat`, `barrier` and `phase` long polls of at most that length.
"""

from ffd.api.http import schemas
from ffd.api.http.route import PREFIX, Call, Reply, Route
from ffd.api.limits import check_metrics, check_name, check_non_negative
from ffd.api.operations import series, work_queue
from ffd.core.reports import CheckpointReported, OutputsReported
from ffd.errors import Refusal
from ffd.protocol.report_pace import ReportPace
from ffd.protocol.shapes import BarrierState, StagingState, TaskInputs
from ffd.protocol.work_queue import TakenValue, ValueRequest

MAX_PARTS = 1_000  # more than a task can have artifacts


class _ProgressBody(schemas.MetricsBody):
    """A progress report of one process. `process` is its index in the replica (its local rank)."""

    process: schemas.Int = 0


async def inputs(call: Call) -> TaskInputs:
    return await call.access.engine.inputs(call.access.attempt)


async def set_outputs(call: Call) -> Reply:
    if not call.body.outputs:
        raise Refusal("the request must contain at least one output", field="outputs")
    body = call.body
    await call.access.engine.tell(
        OutputsReported(call.access.attempt, body.outputs, body.is_text, body.rank, body.process)
    )
    return Reply(204)


async def save_checkpoint(call: Call) -> Reply:
    await call.access.engine.tell(CheckpointReported(call.access.attempt, call.body.value))
    return Reply(204)


async def get_checkpoint(call: Call) -> schemas.Checkpoint:
    restart = check_non_negative(call.query.restart, "restart")
    return schemas.Checkpoint(await call.access.engine.checkpoint(call.access.attempt, restart))


async def report_metrics(call: Call) -> Reply:
    await _record_progress(call, 0)
    return Reply(204)


async def _report_progress(call: Call) -> ReportPace:
    await _record_progress(call, check_non_negative(call.body.process, "process"))
    return await series.pace(call.access, call.body.rank, call.body.process, call.body.points)


async def _record_progress(call: Call, process: int) -> None:
    body = call.body
    values = series.latest_values(call.access, body.points) | check_metrics(body.metrics, call.access.limits)
    if body.status:
        values["status"] = check_name(body.status, "status", call.access.limits)
    values.update({name: value for name, value in (("step", body.step), ("total", body.total)) if value is not None})
    await call.access.engine.progress(call.access.attempt, check_non_negative(body.rank, "rank"), values)
    await series.record(call.access, body.rank, body.points, body.step, body.metrics, process)


async def heartbeat(call: Call) -> schemas.StopReason:
    rank = check_non_negative(call.body.rank, "rank")
    return schemas.StopReason(await call.access.engine.heartbeat(call.access.attempt, rank, call.wait_ms))


async def barrier(call: Call) -> BarrierState:
    name = check_name(call.body.name, "name", call.access.limits)
    rank = check_non_negative(call.body.rank, "rank")
    return await call.access.engine.barrier(call.access.attempt, rank, name, call.wait_ms)


async def _take_value(call: Call) -> TakenValue:
    return await work_queue.take_value(call.access, call.body)


async def report_phase(call: Call) -> StagingState:
    body, limits = call.body, call.access.limits
    if len(body.parts) > MAX_PARTS:
        raise Refusal(f"the request has more than {MAX_PARTS} parts", code="limit", field="parts")
    parts = {check_name(key, "parts", limits): check_name(value, "parts", limits) for key, value in body.parts.items()}
    rank, phase = check_non_negative(body.rank, "rank"), check_name(body.phase, "phase", limits)
    return await call.access.engine.report_phase(call.access.attempt, rank, phase, parts, call.wait_ms)


T = f"{PREFIX}/task"
TASK_ROUTES: tuple[Route, ...] = (
    Route("GET", T + "/inputs", "inputs", "Get the calling task's inputs", inputs, TaskInputs),
    Route(
        "POST", T + "/outputs", "set_output", "Set the calling task's outputs", set_outputs, None,
        body=schemas.OutputsBody, status=204,
    ),
    Route(
        "GET", T + "/checkpoint", "get_checkpoint", "Get the latest checkpoint", get_checkpoint,
        schemas.Checkpoint, schemas.OfRestart,
    ),
    Route(
        "PUT", T + "/checkpoint", "save_checkpoint", "Save a checkpoint for the next attempt", save_checkpoint, None,
        body=schemas.CheckpointBody, status=204,
    ),
    Route(
        "POST", T + "/heartbeat", "heartbeat", "Send a heartbeat and check for a stop request", heartbeat,
        schemas.StopReason, body=schemas.RankBody, waits=True,
    ),
    Route(
        "POST", T + "/barrier", "barrier", "Wait for all replicas to reach a barrier", barrier, BarrierState,
        body=schemas.BarrierBody, waits=True,
    ),
    Route(
        "POST", T + "/work-queue", "take_value", "Take the next value of the task's work queue", _take_value,
        TakenValue, body=ValueRequest,
    ),
    Route(
        "POST", T + "/phase", "report_phase", "Report the phase of the task wrapper", report_phase, StagingState,
        body=schemas.PhaseBody, waits=True,
    ),
    Route(
        "POST", T + "/progress", "progress", "Report progress, and learn when to report next", _report_progress,
        ReportPace, body=_ProgressBody,
    ),
    Route(
        "POST", "/v1/metrics", "progress", "Report progress and metrics of a task", report_metrics, None,
        body=schemas.MetricsBody, status=204,
    ),
)  # fmt: skip
