"""Check gRPC and HTTP requests against the limits in `ffd.limits`.

Full means a refusal whose `field` is "limits.<name>", never an unbounded list and never silent loss. HTTP/2 flow
control adds its own bound below these: at most 4 MiB under way per connection and direction.
"""

from __future__ import annotations

from typing import Any

from ffd.errors import Refusal
from ffd.limits import PAGE_COUNT as PAGE_COUNT
from ffd.limits import Limits

ApiLimits = Limits  # the API reads its limits directly from the daemon's `[limits]` table


def over(name: str, what: str, limit: int, hint: str = "") -> Refusal:
    """The refusal of one that is over the limit `name`: "the document is larger than limits.document_bytes (…)"."""
    field = f"limits.{name}"
    return Refusal(f"{what} {field} ({limit:,})", code="limit", field=field, hint=hint)


def too_much(field: str, name: str, limit: int, hint: str) -> Refusal:
    """The refusal of a request that asks for more at once than the limit `name`: it is wrong, not early (HTTP 400)."""
    return Refusal(f"{field} is above limits.{name} ({limit:,})", field=f"limits.{name}", hint=hint)


def check_name(text: str, field: str, limits: ApiLimits) -> str:
    """A short text of a request, as it is. Refusal (limit) when it is not short."""
    if len(text) > limits.name_chars:
        raise over("name_chars", f"{field} is longer than", limits.name_chars)
    return text


def natural(number: int, field: str) -> int:
    """A number of a request that counts something, as it is. Refusal (invalid) when it is negative."""
    if number < 0:
        raise Refusal(f"{field} must be 0 or more, got {number}", field=field)
    return number


def check_metrics(values: dict[str, Any], limits: ApiLimits) -> dict[str, Any]:
    """Metrics of one report of a task: names to numbers, as they are. Refusal: limit (metrics_count), invalid."""
    if len(values) > limits.metrics_count:
        raise over("metrics_count", "these are more metrics than", limits.metrics_count)
    for name, value in values.items():
        check_name(name, "metrics", limits)
        if not isinstance(value, int | float):
            raise Refusal(f"the metric {name!r} is not a number", field="metrics")
    return values


def page_size(asked: int, limits: ApiLimits) -> int:
    """Entries of one page; 0 = as many as one page may have. Up to PAGE_COUNT nobody is refused: a
    lower limit cuts the page, and the reply says that there is more."""
    if asked < 0:
        raise Refusal(f"limit must be positive, got {asked}", field="limit")
    if asked > max(limits.page_count, PAGE_COUNT):
        raise too_much("limit", "page_count", limits.page_count, "ask for several pages")
    return min(asked or limits.page_count, limits.page_count)


def is_cut(asked: int, count: int, limits: ApiLimits) -> bool:
    """Whether a page has only `count` entries because one page may have no more."""
    return asked > count == limits.page_count
