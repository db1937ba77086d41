"""Test the `ffd simulate` command: output, exit codes, error messages and Ctrl+C."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import cast

import msgspec
import pytest
from click.testing import CliRunner, Result

from ffd import __version__ as ffd_version
from ffd.cli import main
from ffd.cli.session import Connect, Session
from ffd.core.limits import Limits
from ffd.core.model import Rows
from ffd.host.config.settings import Scheduling
from ffd.protocol.shapes import SnapshotHead
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour as Runs
from ffd.testing.cluster import Cluster

ROOT = Path(__file__).parents[2]
GOLDEN = Path(__file__).parent / "golden"
EXAMPLES = ROOT / "config" / "examples" / "simulate"
TRACE = """\
submit_s,duration_s,gpus,project,name
0,3600,16,team-a,train
60,7200,16,team-b,train
20000,600,1,team-a,eval
30000,600,64,team-a,huge
"""


def ffd(*arguments: str) -> Result:
    return CliRunner().invoke(main.main, ["simulate", *arguments])


@pytest.fixture
def trace(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.chdir(tmp_path)
    Path("trace.csv").write_text(TRACE)
    return "trace.csv"


@pytest.mark.parametrize(
    ("name", "arguments", "code"),
    [
        ("table", ["trace.csv", "--nodes", "2x8:H100"], 0),
        ("table_baseline", ["trace.csv", "--nodes", "4x8:H100", "--for", "90m", "--baseline", "fifo"], 0),
        ("table_slots", ["graphs.jsonl", "--nodes", "2x0"], 0),
        ("no_such_file", ["nothing.csv", "--nodes", "2x8:H100"], 2),
        ("no_such_nodes", ["trace.csv", "--nodes", "2*8"], 2),
        ("no_such_setting", ["trace.csv", "--nodes", "2x8", "--set", "scheduling.placment=fgd"], 2),
        ("no_such_quota", ["trace.csv", "--nodes", "2x8", "--quota", "team-a:gpu=8"], 2),
        ("quota", ["trace.csv", "--nodes", "2x8:H100", "--quota", "team-a:gpus=8"], 0),
        ("no_such_duration", ["trace.csv", "--nodes", "2x8", "--for", "1 h"], 2),
        ("bad_config", ["trace.csv", "--nodes", "2x8", "--config", "bad.toml"], 2),
        ("invalid_trace", ["bad.csv", "--nodes", "2x8"], 3),
    ],
)
def test_transcripts(trace: str, name: str, arguments: list[str], code: int) -> None:
    Path("bad.csv").write_text("submit_s,duration_s\n0,x\n")
    Path("bad.toml").write_text("[schedulin]\n")
    Path("graphs.jsonl").write_text(
        '{"at_s": 0, "tasks": {"a": {"duration_s": 60}, "b": {"duration_s": 60, "needs": ["a"]}}}\n'
    )
    result = ffd(*arguments)
    transcript = (
        f"$ ffd simulate {' '.join(arguments)}\n{result.stdout}--- stderr, exit {result.exit_code}\n{result.stderr}"
    )
    golden = GOLDEN / f"command_{name}.txt"
    if os.environ.get("FFD_GOLDEN") == "write":
        golden.write_text(transcript)
    assert transcript == golden.read_text()
    assert result.exit_code == code


def test_json_output_contains_the_full_result(trace: str) -> None:
    report = json.loads(ffd(trace, "--nodes", "2x8:H100", "-o", "json").stdout)
    assert (report["unit"], report["capacity"], report["total"]["gangs"], report["total"]["waiting"]) == (
        "GPU",
        16,
        4,
        1,
    )
    assert report["tenants"][1]["wait"]["max_s"] == 3540.0
    assert report["gantt"][0]["name"] == "train.1/job"
    both = json.loads(ffd(trace, "--nodes", "2x8:H100", "--baseline", "fifo", "-o", "json").stdout)
    assert [entry["label"] for entry in both] == ["default", "fifo"]


def test_html_option_writes_a_report_or_reports_the_write_error(trace: str, tmp_path: Path) -> None:
    result = ffd(trace, "--nodes", "2x8:H100", "--html", "out.html")
    assert "wrote out.html" in result.stderr and Path("out.html").read_text().startswith("<!DOCTYPE html>")
    failed = ffd(trace, "--nodes", "2x8:H100", "--html", str(tmp_path / "no" / "out.html"))
    assert "No such file" in failed.stderr and failed.exit_code != 0


@pytest.mark.full
def test_ctrl_c_stops_early_and_prints_partial_results(tmp_path: Path) -> None:
    rows = "".join(f"{k},30,1\n" for k in range(200_000))
    (tmp_path / "long.csv").write_text("submit_s,duration_s,gpus\n" + rows)
    command = [sys.executable, "-c", INTERRUPTED, str(tmp_path / "long.csv")]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120)
    assert result.returncode == 130, result.stderr
    assert "note: interrupted: simulated up to" in result.stderr and "(all)" in result.stdout
    assert "Traceback" not in result.stderr


# This script sends itself SIGINT after the first 1,000 simulation steps.
INTERRUPTED = f"""
import os, sys
from ffd.cli.capacity import simulate
from ffd.cli.main import main
from ffd.simulate.engine import World
run = World.run
def once(self, *arguments):
    more = run(self, *arguments)
    if self.step_count > 1_000:
        World.run = run
        os.kill(os.getpid(), {signal.SIGINT.value})
    return more
World.run = once
main(["simulate", sys.argv[1], "--nodes", "8x8:H100"])
"""


# ----------------------------------------------------------------------------------------------------------- --live


class SnapshotClient:
    """A fake daemon client that only serves a snapshot."""

    def __init__(self, head: SnapshotHead, rows: Rows) -> None:
        self.head, self.rows = head, rows

    async def connect(self, config: object) -> SnapshotClient:
        return self

    async def __aenter__(self) -> SnapshotClient:
        return self

    async def __aexit__(self, *error: object) -> None:
        return None

    async def snapshot(self) -> tuple[SnapshotHead, Rows]:
        return self.head, self.rows


def live(*arguments: str, version: str = ffd_version) -> Result:
    """Run `ffd simulate --live` against two nodes, where one gang has run for 14 s and two are pending."""
    cluster = Cluster(nodes(2, gpu_count=8, gpu_type="H100"), lambda attempt, rank: Runs(start_ms=0, run_ms=10**9))
    for name in ("one", "two", "three"):
        workflow = spec(task("train", resources=gpus(8), replicas=2), name=name)
        cluster.send(submit(workflow, project="research/llm"))
    cluster.run(14_000)
    policy, limits = msgspec.msgpack.encode(Scheduling()), msgspec.msgpack.encode(Limits())
    daemon = SnapshotClient(SnapshotHead(version, 9, 14_000, policy, limits), cluster.ledger.loadable())
    session = Session(cast(Connect, daemon.connect))
    return CliRunner().invoke(main.main, ["simulate", "--live", *arguments], obj=session)


@pytest.mark.parametrize(
    ("name", "arguments", "code"),
    [
        ("live", ["--assume", "30m"], 0),
        ("live_changed", ["--assume", "30m", "--for", "1h", "--add-nodes", "2x8:H100", "--submit", "doc.yaml"], 0),
        ("live_quota", ["--quota", "research:gpus=+8"], 2),
        ("live_drain", ["--drain", "n3"], 2),
        ("live_invalid_workflow", ["--submit", "bad.yaml"], 3),
        ("live_params", ["--submit", "doc.yaml", "-p", "ns=1"], 2),
    ],
)
def test_live_transcripts(trace: str, name: str, arguments: list[str], code: int) -> None:
    Path("doc.yaml").write_text("params: {n: 1}\ntasks: {eval: {run: x, resources: {gpus: 1}, timeout: 5m}}\n")
    Path("bad.yaml").write_text("tasks: {eval: {runn: x}}\n")
    result = live(*arguments)
    transcript = (
        f"$ ffd simulate --live {' '.join(arguments)}\n"
        f"{result.stdout}--- stderr, exit {result.exit_code}\n{result.stderr}"
    )
    golden = GOLDEN / f"command_{name}.txt"
    if os.environ.get("FFD_GOLDEN") == "write":
        golden.write_text(transcript)
    assert transcript == golden.read_text()
    assert result.exit_code == code


def test_daemon_version_mismatch_is_rejected() -> None:
    result = live(version="9.9")
    assert "the daemon is ffd 9.9" in result.stderr and result.exit_code == 7


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (["trace.csv"], "specify the cluster to simulate"),
        (["--nodes", "2x8"], "nothing to simulate"),
        (["--live", "--nodes", "2x8"], "use --add-nodes to add nodes"),
        (["--nodes", "2x8", "--submit", "nothing.yaml"], "nothing.yaml"),
    ],
)
def test_invalid_argument_combinations_are_rejected(trace: str, arguments: list[str], message: str) -> None:
    result = ffd(*arguments)
    assert message in result.stderr and result.exit_code == 2


def test_tasks_with_stored_artifacts_and_inputs_take_their_estimated_time(trace: str) -> None:
    Path("doc.yaml").write_text(
        "code: .\ntasks:\n"
        "  a: {run: x, resources: {gpus: 8}, timeout: 5m, artifacts: {m: {path: m, store: true}}}\n"
        "  b: {run: x, resources: {gpus: 8}, inputs: {m: '${{ tasks.a.artifacts.m.uri }}'}}\n"
    )
    report = json.loads(ffd("--nodes", "1x8:H100", "--submit", "doc.yaml", "-o", "json").stdout)
    assert [(start["name"], start["in_s"]) for start in report["starts"]] == [("doc.1/a", 0.0), ("doc.1/b", 300.0)]


def test_workflow_file_can_be_simulated_on_a_hypothetical_cluster(trace: str) -> None:
    Path("doc.yaml").write_text("tasks: {a: {run: x, resources: {gpus: 8}, gang: 4, timeout: 5m}}\n")
    report = json.loads(ffd("--nodes", "4x8:H100", "--submit", "doc.yaml", "-o", "json").stdout)
    assert report["starts"] == [
        {"name": "doc.1/a", "tenant": "default", "in_s": 0.0, "waited_s": 0.0,
         "nodes": "node-0000, node-0001, node-0002, node-0003", "is_submitted": True}
    ]  # fmt: skip
    assert report["notes"] == ["attempt durations: 1 estimated from timeout.run"]
