"""The output of `ffd gpus --idle`."""

from ffd.cli import output
from ffd.cli.output import Column
from ffd.core.pages import IdleReplica, IdleReport
from ffd.core.text import counted
from ffd.display import formatting, terminal
from ffd.display.user_label import user_label


def print_idle(report: IdleReport, min_idle_ms: int, form: str) -> None:
    """Print the idle replicas to stdout, and the totals to stderr."""
    rows = report.replicas
    columns = [
        Column("TASK", _ref),
        Column("RANK", lambda row: str(row.rank), right=True, wide=not any(row.rank for row in rows)),
        *([Column("GANG ROLE", lambda row: row.role)] if any(row.role for row in rows) else []),
        Column("PROJECT", lambda row: row.project),
        Column("USER", lambda row: user_label(row.user, row.display_name)),
        Column("NODE", lambda row: row.node),
        Column("MODEL", lambda row: row.model, wide=True),
        Column("GPUS", _gpus),
        Column("IDLE FOR", lambda row: terminal.duration(row.idle_ms), right=True),
        Column("MEMORY", lambda row: "" if row.memory_bytes is None else terminal.size(row.memory_bytes), right=True),
        Column(
            "STOPS IN",
            lambda row: "" if row.stops_in_ms is None else terminal.duration(row.stops_in_ms),
            right=True,
            wide=all(row.stops_in_ms is None for row in rows),
        ),
    ]
    output.emit_list(rows, columns, form, _ref)
    period = f" for {terminal.duration(min_idle_ms)} or more" if min_idle_ms else ""
    facts = [f"{report.idle_gpus:g} of {report.allocated_gpus:g} allocated GPUs idle{period}"]
    if report.unmeasured_gpus:
        facts.append(f"{report.unmeasured_gpus:g} not measured")
    if report.omitted_count:
        facts.append(f"{counted(report.omitted_count, 'more replica')} not shown (use --project)")
    terminal.say("; ".join(facts))


def _ref(row: IdleReplica) -> str:
    return f"{row.workflow}/{row.task}" + (f"[{row.item}]" if row.item >= 0 else "")


def _gpus(row: IdleReplica) -> str:
    share = f" (share {row.gpu_millis / 1000:g})" if row.gpu_millis < 1000 else ""
    return formatting.ranges(sorted(row.gpus)) + share
