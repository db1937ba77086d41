"""Fetch a task's metric series as a table, for `Task.metrics`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ffd.errors import Refusal
from ffd.portable.notices import notice
from ffd.sdk.calls import Calls
from ffd.sdk.table import Table

COLUMNS = ("index", "name", "step", "value", "at_ms")


async def metric_rows(
    calls: Calls, path: str, task: str, item: int | None, name: str, attempt: int, points: int
) -> Table:
    """Return one row per point. `path` is the URL path of the workflow, and the rest is as in `Task.metrics`."""
    if item is not None and item < 0:
        raise Refusal(f"{task} has no item {item}", code="not_found", field="item")
    query: dict[str, Any] = {"task": task, "item": item, "name": name, "attempt": attempt, "points": points}
    table, after = Table(), ""
    names: dict[str, None] = {}
    warnings: dict[str, None] = {}
    while True:
        page = await calls.ask("GET", f"{path}/metrics", **query, raw=str(not points).lower(), after=after)
        names.update(dict.fromkeys(page.get("names", ())))
        warnings.update(dict.fromkeys(page.get("warnings", ())))
        for series in page.get("series", ()):
            table.extend(_rows(series))
        after = page.get("next", "")
        if not after:
            break
    for warning in warnings:
        notice(warning)
    if name and names and name not in names:
        hint = f"available metrics: {', '.join(list(names)[:20])}"
        raise Refusal(f"{task} has not reported the metric {name!r}", code="not_found", field="name", hint=hint)
    return table


def _rows(series: dict[str, Any]) -> Sequence[dict[str, Any]]:
    shared = {"index": series["item"]} if series["item"] >= 0 else {}
    for key, value in series.get("variables", {}).items():
        shared[f"matrix.{key}" if key in COLUMNS else key] = value
    return [
        {**shared, "name": series["name"], "step": step, "value": float(value), "at_ms": at_ms}
        for step, value, at_ms in zip(series["steps"], series["values"], series["times_ms"])
    ]
