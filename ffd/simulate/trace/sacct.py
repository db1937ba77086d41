"""Slurm's records as `sacct --parsable2` prints them: a line for each job, and one for each of its steps.

    JobID|JobName|Account|Submit|Start|End|Elapsed|Timelimit|AllocTRES|State|ExitCode
    4101|pretrain|llm|2026-03-02T08:00:00|2026-03-02T08:00:10|2026-03-02T10:00:10|02:00:00|04:00:00|gres/gpu=16,node=2|COMPLETED|0:0
    4101.batch|batch|llm|...                                a step of 4101: left out
    4102_[3-9%2]|sweep|llm|...|Unknown|Unknown|...          a part of an array that never started: left out

| column | meaning |
|---|---|
| `Submit` | when it came |
| `Elapsed`, `ElapsedRaw`, or `Start` and `End` | how long it ran; a job that still runs: so far |
| `AllocTRES`, or `ReqTRES` | what it held: `gres/gpu=16`, beside which `gres/gpu:h100=16` names the model |
| `Timelimit`, `TimelimitRaw` | its `timeout.run`; a job that ran longer gets the whole minutes it took |
| `JobName`, `Account` | name and project |
| `State`, `ExitCode` | how it ended: `0:9` is 137; FAILED, TIMEOUT and their like with `0:0` are 1, CANCELLED is 0 |
"""

from __future__ import annotations

from ffd.simulate.trace.cells import Cell, clock_s, date_ms, whole
from ffd.simulate.trace.trace_format import Cluster, Form, LeftOut, Row, limit_of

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
NEVER = ("", "Unknown", "None")  # instead of a date
ENDLESS = ("", "UNLIMITED", "Partition_Limit", "INVALID")  # instead of a limit
FAILED = ("BOOT_FAIL", "DEADLINE", "FAILED", "NODE_FAIL", "OUT_OF_MEMORY", "PREEMPTED", "TIMEOUT")


def cells(row: Row, cluster: Cluster) -> Row:
    number = row.get("jobid") or row.get("jobidraw", "")
    if "." in number:
        raise LeftOut("steps of jobs")
    date_ms("submit", row["submit"])
    state = row.get("state", "").partition(" ")[0]  # of `CANCELLED by 1000`
    duration_s = _duration_s(row)
    if row.get("start", "?") in NEVER or state == "PENDING" or (state == "CANCELLED" and not duration_s):
        raise LeftOut("jobs that never started")
    held = _held(row)
    gpus = held.get("gres/gpu", 0) or sum(count for what, count in held.items() if what.startswith("gres/gpu:"))
    models = [what.removeprefix("gres/gpu:") for what in held if what.startswith("gres/gpu:")]
    return {
        "submit_s": row["submit"],
        "duration_s": str(duration_s),
        "exit_code": _exit_code(row, state),
        "project": row.get("account", ""),
        "name": row.get("jobname", ""),
        "timeout": limit_of(_limit_s(row), duration_s),
        "gpu_type": cluster.models(models) if gpus else "",
        **cluster.held(gpus, held.get("cpu", 0), held.get("node", 0)),
    }


def _duration_s(row: Row) -> float:
    if row.get("elapsedraw"):
        return float(whole("elapsedraw", row["elapsedraw"], 999_999_999))
    if row.get("elapsed"):
        return clock_s("elapsed", row["elapsed"])
    start, end = row.get("start", ""), row.get("end", "")
    if start in NEVER:
        return 0.0
    if end in NEVER:
        raise LeftOut("jobs that still ran, for how long only a column Elapsed says")
    return max(0, date_ms("end", end) - date_ms("start", start)) / 1_000


def _held(row: Row) -> dict[str, int]:
    """`billing=16,cpu=64,gres/gpu=8,mem=512G,node=1` -> what is counted here."""
    column = "alloctres" if row.get("alloctres") else "reqtres"
    parts = [part.partition("=") for part in row.get(column, "").split(",")]
    return {
        what: whole(column, count, 999_999_999)
        for what, _, count in parts
        if what in ("cpu", "node") or (what.startswith("gres/gpu") and what[8:9] in ("", ":"))
    }


def _limit_s(row: Row) -> float:
    if row.get("timelimitraw", "") not in ENDLESS:
        return 60.0 * whole("timelimitraw", row["timelimitraw"], 999_999_999)
    text = row.get("timelimit", "")
    return 0.0 if text in ENDLESS else clock_s("timelimit", text)


def _exit_code(row: Row, state: str) -> str:
    if state == "CANCELLED":  # so ends each notebook
        return "0"
    text = row.get("exitcode") or "0:0"
    code, _, signal = text.partition(":")
    try:
        found = int(code) or (128 + int(signal or 0) if int(signal or 0) else 0)
    except ValueError:
        raise Cell("exitcode", f"expected an exit code such as 0:0, got `{text[:40]}`") from None
    return str(min(found, 255) or int(state in FAILED))


SACCT = Form(
    "sacct",
    COLUMNS,
    marks=frozenset({"jobid"}),
    needs=(("submit",), ("elapsed", "elapsedraw", "end"), ("alloctres", "reqtres")),
    cells=cells,
    hint="sacct --allusers --parsable2 "
    "--format=JobID,JobName,Account,Submit,Start,Elapsed,Timelimit,AllocTRES,State,ExitCode",
)
