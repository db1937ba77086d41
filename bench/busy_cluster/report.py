"""Print the results of a busy cluster, beside those of a baseline with the same seeds if there is one."""

import math
from collections.abc import Callable, Iterator
from functools import partial
from statistics import fmean

from bench.busy_cluster.ledger import CLASSES, PREEMPTED, SIZES, Result
from bench.table import show

Figure = Callable[[list[Result]], float]
QUOTA_GROUPS = {"all": ("within quota", "borrowing"), "within quota": ("within quota",), "borrowing": ("borrowing",)}


def report(results: list[Result], baseline: list[Result]) -> None:
    """Print each figure over all seeds. With a baseline, add its figure, the ratio, and the sign of each pair."""
    rows = []
    for label, figure in _figures(results + baseline):
        value = figure(results)
        remark = ""
        if baseline:
            before = figure(baseline)
            signs = "".join(_sign(figure([new]) - figure([old])) for new, old in zip(results, baseline, strict=True))
            remark = f"baseline {before:8.2f}  ratio {value / before if before else math.nan:5.2f}  {signs}"
        rows.append((label, f"{value:.2f}", remark))
    show(rows)


def _figures(everything: list[Result]) -> Iterator[tuple[str, Figure]]:
    reasons = sorted({reason for result in everything for reason in result.preemptions})
    for name in CLASSES:
        yield f"{name}, %", partial(_mean, "percent", name)
        for reason in reasons if name == PREEMPTED else ():
            yield f"   of that, with the reason {reason}", partial(_mean, "preempted_percent", reason)
    yield "sum, %", lambda results: fmean(sum(result.percent.values()) for result in results)
    for reason in reasons:
        yield f"preemptions with the reason {reason}", partial(_mean, "preemptions", reason)
    for size in SIZES:
        for label, quotas in QUOTA_GROUPS.items():
            groups = [f"{size} {quota}" for quota in quotas]
            yield f"{size} GPUs, {label}: hours until the first start", partial(_per_gang, "first_hours", groups)
        groups = [f"{size} {quota}" for quota in QUOTA_GROUPS["all"]]
        yield "   hours of all waits, also after a stop", partial(_per_gang, "total_hours", groups)
        yield "   gangs", partial(_wait_sum, "count", groups)
        yield "   gangs that never started", partial(_wait_sum, "unstarted", groups)
    yield "CPU seconds for a seed", lambda results: fmean(result.cpu_s for result in results)


def _mean(table: str, key: str, results: list[Result]) -> float:
    return fmean(getattr(result, table).get(key, 0) for result in results)


def _wait_sum(column: str, groups: list[str], results: list[Result]) -> float:
    return sum(result.waits[group][column] for result in results for group in groups if group in result.waits)


def _per_gang(column: str, groups: list[str], results: list[Result]) -> float:
    count = _wait_sum("count", groups, results)
    return _wait_sum(column, groups, results) / count if count else math.nan


def _sign(difference: float) -> str:
    return "+" if difference > 0 else "-" if difference < 0 else "0"
