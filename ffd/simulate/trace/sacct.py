"""Slurm accounting records from `sacct --parsable2`, which has one line per job and one per job step.

    JobID|JobName|Account|Submit|Start|End|Elapsed|Timelimit|AllocTRES|State|ExitCode
    4101|pretrain|llm|2026-03-02T08:00:00|...|02:00:00|04:00:00|gres/gpu=16,node=2|COMPLETED|0:0
    4101.batch|batch|llm|...                                skipped: a step of job 4101
    4102_[3-9%2]|sweep|llm|...|Unknown|Unknown|...          skipped: array tasks that never started

| Column | Meaning |
|---|---|
| `Submit` | The submission time. |
| `Elapsed`, `ElapsedRaw`, or `Start` and `End` | The run time. For a running job, the time elapsed so far. |
| `AllocTRES` or `ReqTRES` | The resources, e.g. `gres/gpu=16`. An entry like `gres/gpu:h100=16` names the model. |
| `Timelimit`, `TimelimitRaw` | The `timeout.run`. A job that overran it gets its run time, rounded up to minutes. |
| `JobName`, `Account` | The workflow name and the project. |
| `State`, `ExitCode` | The exit code. `0:9` becomes 137, a failed job with `0:0` gets 1, and CANCELLED gets 0. |
"""

from ffd.simulate.trace.cells import CellError, clock_s, date_ms, parse_int
from ffd.simulate.trace.trace_format import Cluster, Row, SkipRow, TraceFormat, limit_of

COLUMNS = {
    "jobid": "", "jobidraw": "",
    "jobname": "name",
    "account": "project",
    "submit": "submit_s",
    "elapsed": "duration_s", "elapsedraw": "duration_s", "start": "duration_s", "end": "duration_s",
    "alloctres": "gpus_per_replica", "reqtres": "gpus_per_replica",
    "timelimit": "timeout", "timelimitraw": "timeout",
    "state": "exit_code", "exitcode": "exit_code",
}  # fmt: skip
NEVER = ("", "Unknown", "None")  # values that mean "no date"
ENDLESS = ("", "UNLIMITED", "Partition_Limit", "INVALID")  # values that mean "no time limit"
FAILED = ("BOOT_FAIL", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT")


def cells(row: Row, cluster: Cluster) -> Row:
    """Convert a row to the columns of ffd's own trace format, which are the values of `COLUMNS`."""
    job_id = row.get("jobid") or row.get("jobidraw", "")
    if "." in job_id:
        raise SkipRow("job steps")
    date_ms("submit", row["submit"])
    state = row.get("state", "").partition(" ")[0]  # the first word of e.g. `CANCELLED by 1000`
    duration_s = _duration_s(row)
    if row.get("start", "?") in NEVER or state == "PENDING" or (state == "CANCELLED" and not duration_s):
        raise SkipRow("jobs that never started")
    resources = _parse_tres(row)
    gpus = resources.get("gres/gpu", 0) or sum(
        count for name, count in resources.items() if name.startswith("gres/gpu:")
    )
    models = [name.removeprefix("gres/gpu:") for name in resources if name.startswith("gres/gpu:")]
    return {
        "submit_s": row["submit"],
        "duration_s": str(duration_s),
        "exit_code": _exit_code(row, state),
        "project": row.get("account", ""),
        "name": row.get("jobname", ""),
        "timeout": limit_of(_limit_s(row), duration_s),
        "gpu_type": cluster.models(models) if gpus else "",
        **cluster.resource_cells(gpus, resources.get("cpu", 0), resources.get("node", 0)),
    }


def _duration_s(row: Row) -> float:
    if row.get("elapsedraw"):
        return float(parse_int("elapsedraw", row["elapsedraw"], 999_999_999))
    if row.get("elapsed"):
        return clock_s("elapsed", row["elapsed"])
    start, end = row.get("start", ""), row.get("end", "")
    if start in NEVER:
        return 0.0
    if end in NEVER:
        raise SkipRow("running jobs without an Elapsed value")
    return max(0, date_ms("end", end) - date_ms("start", start)) / 1_000


def _parse_tres(row: Row) -> dict[str, int]:
    """Extract the CPU, GPU and node counts from a TRES list such as `cpu=64,gres/gpu=8,mem=512G,node=1`."""
    column = "alloctres" if row.get("alloctres") else "reqtres"
    parts = [part.partition("=") for part in row.get(column, "").split(",")]
    return {
        name: parse_int(column, count, 999_999_999)
        for name, _, count in parts
        if name in ("cpu", "node") or (name.startswith("gres/gpu") and name[8:9] in ("", ":"))
    }


def _limit_s(row: Row) -> float:
    if row.get("timelimitraw", "") not in ENDLESS:
        return 60.0 * parse_int("timelimitraw", row["timelimitraw"], 999_999_999)
    text = row.get("timelimit", "")
    return 0.0 if text in ENDLESS else clock_s("timelimit", text)


def _exit_code(row: Row, state: str) -> str:
    if state == "CANCELLED":  # not a failure: interactive jobs such as notebooks normally end this way
        return "0"
    text = row.get("exitcode") or "0:0"
    code, _, signal = text.partition(":")
    try:
        exit_code = int(code) or (128 + int(signal or 0) if int(signal or 0) else 0)
    except ValueError:
        raise CellError("exitcode", f"expected an exit code such as 0:0, got `{text[:40]}`") from None
    return str(min(exit_code, 255) or int(state in FAILED))


SACCT = TraceFormat(
    "sacct",
    COLUMNS,
    marks=frozenset({"jobid"}),
    needs=(("submit",), ("elapsed", "elapsedraw", "end"), ("alloctres", "reqtres")),
    cells=cells,
    hint="sacct --allusers --parsable2 "
    "--format=JobID,JobName,Account,Submit,Start,Elapsed,Timelimit,AllocTRES,State,ExitCode",
)
