"""A cause's `reason`: its documented values, and how causes from before 0.6.0 get one."""

from pathlib import Path
from typing import get_args

import msgspec
import pytest

from ffd.core.causes.reasons import KnownReason
from ffd.core.event_text import cause_text
from ffd.core.model import AttemptId, Cause
from ffd.core.reports import ReplicaExited
from ffd.core.workflow.attention import NOTHING_SAVED
from ffd.display.formatting import cause_line
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.public_events import _cause

# Causes as 0.5.0 stored them: kind, message, rank, and the reason that they must get.
STORED = [
    ("timeout", "ran longer than 1h", -1, "run-time"),
    ("timeout", "ran longer than 1h, the project's maximum run time", -1, "max-run-time"),
    ("timeout", "no log line, progress or heartbeat for 4s", -1, "idle"),
    ("timeout", "no log line, progress or heartbeat for 4s", 0, "idle"),  # the task has only one replica
    ("timeout", "ran longer than 1h", 0, "run-time"),
    ("timeout", "the pod exceeded its active deadline", 0, ""),
    ("timeout", "no new step for 1m; no new checkpoint within `retry.window` (1h)", -1, "step"),
    ("timeout", "its GPUs were idle for 10m (idle_gpus.stop_after_ms)", -1, "idle-gpus"),
    ("timeout", "the service db was not ready on port 80 within 1m (`timeout.start`)", 1, "start"),
    ("launch", "not all replicas started in time", -1, "start"),
    ("preempted", "stopped to make room for a.1/t, which has a higher priority (900)", -1, "priority"),
    ("preempted", "stopped to make room for a tenant that has less than its fair share", -1, "fair-share"),
    ("preempted", "stopped to return borrowed resources to a tenant that is within its nominal quota", -1, "reclaim"),
    ("preempted", "stopped to replace a failed node of a much larger gang", -1, "recovery"),
    ("preempted", "n1 was drained by ann: restarted by mistake", -1, "drain"),
    ("preempted", "restarted by ann", -1, "restart"),
    ("preempted", "restarted by metrics.pause_on_nan", -1, "nan"),
    ("preempted", "the database was restored from a backup", -1, "restore"),
    ("preempted", "the allocation reached its time limit, and the task saved no checkpoint", 0, "nothing-saved"),
    ("cancelled", "cancelled by ann", -1, "user"),
    ("preempted", "restarted by the cluster", 0, ""),
    ("error", "no new step", 0, ""),
]


@pytest.mark.parametrize(("kind", "message", "rank", "reason"), STORED)
def test_an_old_cause_gets_its_reason_when_it_is_read(kind: str, message: str, rank: int, reason: str) -> None:
    stored = msgspec.msgpack.encode({"kind": kind, "message": message, "rank": rank})
    assert msgspec.msgpack.decode(stored, type=Cause).reason == reason


@pytest.mark.parametrize("reason", ["idle", "from-a-later-release"])
def test_an_event_keeps_the_reason_whatever_the_message_says(reason: str) -> None:
    cause = msgspec.convert({"kind": "timeout", "message": "no new step", "reason": reason}, Cause)
    assert msgspec.convert(_cause(cause), Cause).reason == reason


def test_the_manual_lists_every_reason() -> None:
    section = (Path(__file__).parents[2] / "docs/reference/stops.md").read_text().partition("## Reasons")[2]
    rows = [line.split("|") for line in section.splitlines() if line.startswith("| `")]
    assert [row[2].strip(" `") for row in rows[1:]] == list(get_args(KnownReason))


@pytest.mark.parametrize("reason", ["", "nothing-saved"])
def test_a_runtime_reports_by_the_reason_that_nothing_was_saved(reason: str) -> None:
    cluster = Cluster(nodes(), {"t": Behaviour(run_ms=3_600_000)})
    cluster.send(submit(from_yaml("tasks: {t: {run: a}}")))
    cluster.run(1_000)
    cluster.send(ReplicaExited(AttemptId(1, "t", 0, 1), 0, signal=15, kind="preempted", message="over", reason=reason))
    assert (NOTHING_SAVED in cluster.state.workflows[1].tasks["t"].items[0].attention) == bool(reason)


@pytest.mark.parametrize("describe", [cause_line, cause_text])
@pytest.mark.parametrize("task", ["train", "ex", "exit"])
def test_a_description_names_the_task_once_whatever_its_name(describe, task: str) -> None:
    assert describe(Cause("error", "exit code 3", rank=0, exit_code=3, task=task, item=1)).startswith(f"{task}[1]")
    assert describe(Cause("need", f"{task} failed", task=task)).count(task) == 1
