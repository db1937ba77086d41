"""Describe a budget of GPU-hours for the quota tables and drain previews."""

from typing import TYPE_CHECKING

from ffd.core.text import utc_text

if TYPE_CHECKING:
    from ffd.core.pages import QuotaPage, StopPage

_AWAITED = {"budget": "budget", "quota": "quota", "disabled": "admission"}  # by `StopPage.blocked_by`


def awaited_after_drain(stop: StopPage) -> str:
    """Name what a drained gang lacks if it cannot restart."""
    return _AWAITED.get(stop.blocked_by, "capacity")


def budget_status(page: QuotaPage) -> str:
    """Return a text such as `82%, renews 2027-02-01, preempts`, or "" for an ordinary quota."""
    if not page.period_end_at_ms:
        return ""
    use = "spent"
    if page.nominal and page.used < page.nominal:
        use = f"{'at least ' if page.is_partial else ''}{int(100 * page.used / page.nominal)}%"
    if page.extra:
        use += f" with {page.extra:.12g} extra"
    date = utc_text(page.period_end_at_ms).partition("T")[0]
    return f"{use}, renews {date}{', preempts' if page.preempts else ''}"
