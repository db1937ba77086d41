"""Print simulation results as tables or JSON. The statistics are computed in `ffd.simulate.result`."""

from collections.abc import Callable
from typing import Any, NamedTuple

from ffd.cli import output
from ffd.cli.capacity.cluster_usage import cluster_usage_table
from ffd.cli.output import Column
from ffd.display import terminal
from ffd.simulate.result import Result, Share, SizeWaits

STARTS_SHOWN_COUNT = 20
ALL = ""  # the tenant name used for the row of totals


class _Row(NamedTuple):
    policy: str
    stats: Share | SizeWaits


def show(results: list[Result], form: str, *, with_starts: bool) -> None:
    """Print simulation results, with adjacent rows for the policies being compared.

    If `with_starts` is true, also print the start times of the tasks that existed when the simulation began.
    """
    if form == "json":
        output.write(output.encode(results[0] if len(results) == 1 else results, indent=2) + "\n")
        return
    first, is_comparison = results[0], len(results) > 1
    capacities = dict.fromkeys(f"{result.capacity:g} {result.unit}s" for result in results)
    labeled_capacities = [f"{result.label}: {result.capacity:g} {result.unit}s" for result in results]
    length = terminal.duration(max(result.end_ms - result.begin_ms for result in results))
    output.write(
        f"simulated {length}{'; ' if len(capacities) > 1 else ' on '}"
        f"{', '.join(labeled_capacities if len(capacities) > 1 else capacities)}\n\n"
    )
    names = [*sorted({share.tenant for result in results for share in result.tenants}), ALL]
    shares = [_Row(result.label, share) for name in names for result in results for share in _shares(result, name)]
    output.write(output.table(shares, _columns(first.unit, is_comparison)))
    if first.has_node_failures:
        output.write("\n" + output.table(shares, _goodput_columns(is_comparison)))
    min_sizes = sorted({size.least for result in results for size in result.sizes})
    sizes = [
        _Row(result.label, size) for min_size in min_sizes for result in results for size in _sizes(result, min_size)
    ]
    if sizes:
        output.write("\n" + output.table(sizes, _size_columns(first.unit, is_comparison)))
    if with_starts:
        for result in results:
            _show_starts(result, is_comparison)
    by_title = {
        f"GPU-HOURS ({each.label})" if is_comparison else "GPU-HOURS": each.cluster for each in results if each.cluster
    }
    if by_title:
        output.write("\n" + cluster_usage_table(by_title))
    for result in results:
        for note in result.notes:
            terminal.say(f"note: {result.label + ': ' if is_comparison else ''}{terminal.cell(note)}")


def _shares(result: Result, tenant: str) -> list[Share]:
    return [share for share in (*result.tenants, result.total) if share.tenant == tenant]


def _sizes(result: Result, min_size: int) -> list[SizeWaits]:
    return [size for size in result.sizes if size.least == min_size]


def _show_starts(result: Result, is_comparison: bool) -> None:
    if not result.starts:
        return
    title = f"TASK ({result.label})" if is_comparison else "TASK"
    columns = [
        Column(title, lambda start: start.name),
        Column("PROJECT", lambda start: start.tenant),
        Column("STARTS IN", lambda start: "not started" if start.in_s < 0 else _seconds(start.in_s), right=True),
        Column("TOTAL WAIT", lambda start: _seconds(start.waited_s), right=True),
        Column("NODES", lambda start: start.nodes),
    ]
    shown = result.starts[:STARTS_SHOWN_COUNT]
    room = STARTS_SHOWN_COUNT - sum(start.is_submitted for start in shown)  # A long queue must not hide --submit.
    shown += [start for start in result.starts[STARTS_SHOWN_COUNT:] if start.is_submitted][:room]
    output.write("\n" + output.table(shown, columns))
    omitted_count = len(result.starts) - len(shown)
    if omitted_count > 0:
        terminal.say(f"note: use -o json to see more start times ({omitted_count} not shown)")


def _seconds(value: float) -> str:
    return terminal.duration(round(value * 1_000))


def _columns(unit: str, is_comparison: bool) -> list[Column]:
    policy = [Column("POLICY", lambda row: row.policy)] if is_comparison else []
    return [
        Column("PROJECT", lambda row: row.stats.tenant or "(all)"),
        *policy,
        Column("GANGS", lambda row: str(row.stats.gangs), right=True),
        Column("STARTED", lambda row: str(row.stats.started), right=True),
        Column("FAILED", lambda row: str(row.stats.failed), right=True),
        Column("WAITING", lambda row: str(row.stats.waiting), right=True),
        *_wait_columns("mean", "p50", "p99", "max"),
        Column(f"{unit.upper()}-HOURS", lambda row: f"{row.stats.used_hours:,.1f}", right=True),
        Column("USED", lambda row: f"{100 * row.stats.utilisation:.1f}%", right=True),
        Column("PREEMPTED", lambda row: str(row.stats.preemptions), right=True),
        Column("LOST HOURS", lambda row: f"{row.stats.lost_hours:,.1f}", right=True),
    ]


def _goodput_columns(is_comparison: bool) -> list[Column]:
    policy = [Column("POLICY", lambda row: row.policy)] if is_comparison else []
    return [
        Column("PROJECT", lambda row: row.stats.tenant or "(all)"),
        *policy,
        Column("NODE FAILURES", lambda row: str(row.stats.node_failures), right=True),
        Column("RUNNING HOURS", lambda row: f"{max(0, row.stats.used_hours - row.stats.lost_hours):,.1f}", right=True),
        Column("WAITING HOURS", lambda row: f"{row.stats.waiting_hours:,.1f}", right=True),
        Column("LOST HOURS", lambda row: f"{row.stats.lost_hours:,.1f}", right=True),
        Column("GOODPUT", lambda row: f"{100 * row.stats.goodput:.1f}%", right=True),
    ]


def _wait_columns(*names: str) -> list[Column]:
    """Return table columns that show how long the finished tasks waited in the queue, e.g. the mean and p99.

    If no task has finished, the cells are empty rather than zero.
    """

    def formatter(name: str) -> Callable[[Any], str]:
        return lambda row: _seconds(getattr(row.stats.wait, f"{name}_s")) if row.stats.wait.count else ""

    return [Column("MEAN WAIT" if name == "mean" else name.upper(), formatter(name), right=True) for name in names]


def _size_columns(unit: str, is_comparison: bool) -> list[Column]:
    def span(row: Any) -> str:
        min_size, max_size = row.stats.least, row.stats.most
        if min_size == max_size:
            return f"{min_size}"
        if max_size:
            return f"{min_size}-{max_size}"
        return f"{min_size}+"

    policy = [Column("POLICY", lambda row: row.policy)] if is_comparison else []
    return [
        Column(f"GANG {unit.upper()}S", span),
        *policy,
        Column("FINISHED", lambda row: str(row.stats.wait.count), right=True),
        *_wait_columns("mean", "p50", "p90", "p99", "max"),
    ]
