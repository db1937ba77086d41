"""The output of `ffd gpus --idle`, and the measured columns of `ffd usage`."""

import csv
import json
from unittest.mock import AsyncMock

import pytest
from support.cli.cli_network import Client, Ffd

from ffd.core.pages import IdleReplica, IdleReport, MeasuredUsage, UsagePage, UsageReport

IDLE = IdleReport(
    replicas=(
        IdleReplica(
            project="a", workflow="nb.3", task="nb", user="ann", node="n1", gpus=(0, 1, 2), idle_ms=7_200_000,
            memory_bytes=1 << 30, stops_in_ms=0,
        ),
        IdleReplica(
            project="b", workflow="ev.7", task="run", item=2, user="\x1b[2J", node="n2", gpus=(5,), gpu_millis=500,
            idle_ms=360_000,
        ),
    ),
    omitted_count=1, allocated_gpus=16, idle_gpus=4.5, unmeasured_gpus=8,
)  # fmt: skip
USAGE = (
    UsagePage(
        project="a",
        gpu_hours=10,
        measured=MeasuredUsage(gpu_hours=8, busy_gpu_hours=2, used_cpu_hours=3, requested_cpu_hours=12),
    ),
    UsagePage(project="idle", gpu_hours=1, measured=MeasuredUsage(gpu_hours=1, idle_gpu_hours=1)),
    UsagePage(project="mig", gpu_hours=2, measured=MeasuredUsage(used_cpu_hours=1)),
    UsagePage(project="old", gpu_hours=5),
)


def test_idle_gpus(ffd: Ffd, monkeypatch: pytest.MonkeyPatch) -> None:
    call = AsyncMock(return_value=IDLE)
    monkeypatch.setattr(Client, "idle_gpus", call, raising=False)
    result = ffd("gpus", "--idle")
    header, first, second = (line.split() for line in result.stdout.splitlines())
    assert header == ["TASK", "PROJECT", "USER", "NODE", "GPUS", "IDLE", "FOR", "MEMORY", "STOPS", "IN"]
    assert first[:6] == ["nb.3/nb", "a", "ann", "n1", "0-2", "2h00m"] and "-" not in first
    assert second[0] == "ev.7/run[2]" and second[-5:] == ["(share", "0.5)", "6m00s", "-", "-"]
    assert "\x1b" not in result.stdout
    assert result.stderr.startswith("4.5 of 16 allocated GPUs idle for 5m00s or more; 8 not measured; 1 more replica")
    assert json.loads(ffd("gpus", "--idle", "--for", "1h", "--project", "a", "-o", "json").stdout)[0]["user"] == "ann"
    call.assert_awaited_with(3_600_000, project="a")
    assert ffd("gpus", "--for", "1h").exit_code == ffd("gpus", "--idle", "--for", "soon").exit_code == 2


def test_usage_tells_missing_from_zero(ffd: Ffd, monkeypatch: pytest.MonkeyPatch) -> None:
    report = UsageReport(since_at_ms=0, until_at_ms=1, rows=USAGE)
    monkeypatch.setattr(Client, "usage", AsyncMock(return_value=report), raising=False)
    rows = [line.split() for line in ffd("usage", "-o", "wide").stdout.splitlines()[1:]]
    assert [row[2:4] + row[-5:-1] for row in rows] == [
        ["25%", "2.00", "0.00", "-", "3.00/12.00", "-"],
        ["0%", "0.00", "1.00", "-", "-", "-"],
        ["-", "2.00", "-", "-", "1.00/0.00", "-"],
        ["-", "5.00", "-", "-", "-", "-"],
    ]
    cells = list(csv.DictReader(ffd("usage", "-o", "csv").stdout.splitlines()))
    assert [(row["busy_gpu_hours"], row["used_cpu_hours"]) for row in cells] == [
        ("2", "3"), ("0.0", ""), ("", "1"), ("", ""),
    ]  # fmt: skip
