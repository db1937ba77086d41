"""The HTTP route for metric series."""

from __future__ import annotations

import math
from typing import Any

from msgspec.structs import asdict

from ffd._api.http.route import PREFIX, Call, Route
from ffd._api.http.schemas import Int, Scope
from ffd._api.operations import series
from ffd.protocol.series_shapes import NonFinite, Series, SeriesPage, SeriesQuery


class ReadSeries(Scope):
    """A selection of a workflow's metric series.

    Attributes:
        task: The task, or "" for all tasks.
        item: The item's index, or -1 for all items.
        attempt: Read only this attempt. By default, each attempt replaces the earlier ones from its first step on.
        name: A metric to read. Repeat it for several, or omit it for all.
        points: Downsample each series to at most this many points. Default and maximum: `limits.series_points_count`.
        raw: Do not downsample. A long series then continues on the next page.
        after: The `next` field of the previous page.
        use: Read the measured GPU, CPU and memory use instead. Its steps are seconds since the workflow was accepted.
        from_step: Select only the points from this step on, before any downsampling.
        to_step: Select only the points up to and including this step.
    """

    task: str = ""
    item: Int = -1
    attempt: Int = 0
    name: tuple[str, ...] = ()
    points: Int = 0
    raw: bool = False
    after: str = ""
    use: bool = False
    from_step: Int | None = None
    to_step: Int | None = None


class JsonSeries(Series, frozen=True, kw_only=True):
    """The points of one metric of one task instance (item). NaN and infinite values are strings."""

    values: tuple[float | NonFinite, ...]  # type: ignore[assignment]


class JsonSeriesPage(SeriesPage, frozen=True, kw_only=True):
    """Part of the selected series. Repeat the request with `after` set to `next` until that is missing."""

    series: tuple[JsonSeries, ...] = ()


async def read_series(call: Call) -> JsonSeriesPage:
    fields = asdict(call.query)
    project, names = fields.pop("project"), fields.pop("name")
    page = await series.read(call.access, call.path["id"], project, SeriesQuery(names=names, **fields))
    return JsonSeriesPage(**{**asdict(page), "series": tuple(map(_for_json, page.series))})


def _for_json(one: Series) -> JsonSeries:
    values: Any = tuple(value if math.isfinite(value) else str(value) for value in one.values)
    return JsonSeries(**{**asdict(one), "values": values})


SERIES_ROUTE = Route(
    "GET", PREFIX + "/workflows/{id}/metrics", "series", "Read the metric points of a workflow's tasks",
    read_series, JsonSeriesPage, ReadSeries,
)  # fmt: skip
