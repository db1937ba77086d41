"""Validate the requests that store and read metric series, for both gRPC and HTTP."""

import math
from typing import Any

import msgspec

from ffd.api.access import Access
from ffd.api.limits import check_metrics, check_name, check_non_negative, limit_exceeded, value_too_large
from ffd.errors import Refusal
from ffd.protocol.report_pace import ReportPace
from ffd.protocol.series_shapes import MIN_POINTS_COUNT, PointBatch, SeriesPage, SeriesQuery

DEFAULT_POINTS_COUNT = 10_000  # a request for this many is valid even if the operator has lowered the limit


def decode_batch(data: bytes) -> PointBatch | None:
    """Decode the `points_json` field of a progress report, which may be empty."""
    try:
        return msgspec.json.decode(data, type=PointBatch) if data else None
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Refusal(f"points is not a valid batch: {error}", field="points") from None


def latest_values(access: Access, batch: PointBatch | None) -> dict[str, Any]:
    """Return the last value of each metric in a batch. The report that carries it has only those of the last call."""
    columns = batch.values.items() if batch else ()
    last = ((name, next((each for each in reversed(column) if each is not None), None)) for name, column in columns)
    return check_metrics({name: value for name, value in last if value is not None}, access.limits)


async def record(
    access: Access, rank: int, batch: PointBatch | None, step: int | None, metrics: dict[str, Any], process: int = 0
) -> None:
    """Store the points of a progress report.

    A report without a batch, as from curl, is itself one point if it has a step and metrics.
    """
    if batch is not None:
        check_metrics(dict.fromkeys(batch.values, 0), access.limits)
    elif metrics and step is not None and step >= 0:
        values = {name: [int(value) if isinstance(value, bool) else value] for name, value in metrics.items()}
        batch = PointBatch(process=process, at_ms=0, steps=[step], offsets_ms=[0], values=values)
    if batch is not None:
        await access.engine.record_points(access.attempt, rank, batch)


async def pace(access: Access, rank: int, process: int, batch: PointBatch | None) -> ReportPace:
    """Return when a process should report again, once `record` has stored its batch."""
    return await access.engine.report_pace(access.attempt, rank, process, batch.values if batch else ())


async def read(access: Access, ref: str, project: str, query: SeriesQuery) -> SeriesPage:
    """Return one page of a workflow's metric series."""
    limits = access.limits
    for field, text in (("task", query.task), ("after", query.after), *(("name", name) for name in query.names)):
        check_name(text, field, limits)
    if len(query.names) > limits.metrics_count:
        raise limit_exceeded("metrics_count", "the number of metric names exceeds", limits.metrics_count)
    check_non_negative(query.attempt, "attempt")
    if query.item < -1 or (query.item >= 0 and not query.task):
        raise Refusal("item must not be negative, and requires a task", field="item")
    if not 0 <= query.smoothing < 1:
        raise Refusal("smoothing must be at least 0 and less than 1", field="smoothing")
    if query.points and (query.raw or query.points < MIN_POINTS_COUNT):
        raise Refusal(f"points must be at least {MIN_POINTS_COUNT}, and cannot be combined with raw", field="points")
    if query.points > max(limits.series_points_count, DEFAULT_POINTS_COUNT):
        raise value_too_large(
            "points", "series_points_count", limits.series_points_count, "request fewer points, or all of them"
        )
    query = msgspec.structs.replace(query, points=min(query.points, limits.series_points_count))
    return await access.engine.series(await access.locate(ref, project), query, access.may_use)


async def extremes(access: Access, name: str, before_step: int | None) -> tuple[list[float], tuple[str, ...]]:
    """Return the lowest and highest stored value of a metric of the calling item, and why points may be missing."""
    attempt = access.attempt
    await access.engine.check(attempt)
    query = SeriesQuery(
        task=attempt.task,
        item=attempt.item,
        names=(check_name(name, "name", access.limits),),
        points=MIN_POINTS_COUNT,  # Downsampling keeps the extremes.
        to_step=None if before_step is None else check_non_negative(before_step, "before_step") - 1,
        keeps_replaced=before_step is None,
    )
    page = await access.engine.series(attempt.workflow, query, lambda project: False)
    if page.dropped_reason:
        raise Refusal("; ".join(page.warnings), code="not_found")
    values = [value for series in page.series for value in series.values if math.isfinite(value)]
    return [min(values), max(values)] if values else [], page.warnings
