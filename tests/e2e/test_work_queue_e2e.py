"""Take real workers through a killed daemon, a killed worker, a bad value, edits and a new model."""

import json
import sys
from functools import partial

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.safety]

PROGRAM = """
import os, pathlib, time
import ffd

model = pathlib.Path("model").read_text().strip()

def predict(shard):
    while shard >= 140 and not os.path.exists("go"):
        time.sleep(0.05)
    if shard == 145 and not os.path.exists("killed"):
        os.mkdir("killed")
        os.kill(os.getpid(), 9)
    assert shard != 149, "corrupt"
    pathlib.Path("out", str(shard)).write_text(model + " first")

ffd.work_queue(range(150)[:: 1 if ffd.current().item else -1], predict, durable=True)
"""
TASKS = {
    "train": {"run": "mkdir -p out; echo m${{ params.lr }} >model"},
    "infer": {
        "needs": ["train"],
        "foreach": "range(2)",
        "retry": {"max": 2, "backoff": "10ms"},
        "command": [sys.executable, "infer.py"],
    },
}


@pytest.fixture
def daemon(tmp_path_factory):
    started = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x1:H100")
    anyio.run(started.start)
    yield started
    for command in ("cancel", "wait"):
        run_ffd("--address", started.address, command, "batch")
    started.stop()
    checked = run_ffd("fsck", "--state", started.state)
    assert checked.returncode == 0, checked


def test_results_are_complete_and_current(daemon, tmp_path):
    cli = partial(run_ffd, "--address", daemon.address, cwd=tmp_path)
    file, script = tmp_path / "batch.json", tmp_path / "infer.py"
    file.write_text(json.dumps({"name": "batch", "params": {"lr": 1}, "fail_fast": False, "tasks": TASKS}))
    script.write_text(PROGRAM)

    def results():
        return sorted(path.read_text() for path in tmp_path.glob("out/*"))

    assert cli("submit", file).returncode == 0
    eventually(lambda: "140 of 150 values done" in cli("describe", "batch").stdout)
    script.write_text(PROGRAM.replace("first", "second"))
    assert "work queue of infer starts over" in cli("restart", "batch/infer").stderr
    eventually(lambda: results() == ["m1 second"] * 140)

    daemon.kill()
    (tmp_path / "go").touch()
    anyio.run(daemon.start)
    assert cli("wait", "batch").returncode == 1
    described = cli("describe", "batch/infer").stdout
    assert "149 of 150 values done" in described and "failed on the value 149" in described
    assert results() == ["m1 second"] * 149
    events = cli("events", "batch", "-o", "jsonl").stdout
    assert "WorkerJoined" in events and "ValueTaken" not in events

    script.write_text(PROGRAM)
    assert cli("retry", "batch", "--yes", "--wait").returncode == 1
    assert results() == ["m1 first"] * 149

    script.write_text(PROGRAM.replace("149", "-1").replace("first", "third"))
    refused = cli("retry", "batch")
    assert refused.returncode and "will start over, because infer.py changed" in refused.stderr
    assert cli("retry", "batch", "--keep-results", "--wait").returncode == 0
    assert results() == ["m1 first"] * 149 + ["m1 third"]
    assert "a retry kept 149" in cli("describe", "batch").stdout
    assert "a retry kept 149" in cli("wait", "batch").stderr

    assert cli("retry", "batch", "--with", file, "-p", "lr=2", "--yes", "--wait").returncode == 0
    assert results() == ["m2 third"] * 150

    script.write_text("import ffd; ffd.work_queue(['1', 'x'], int, durable=True)")
    file.write_text(json.dumps({"name": "batch", "code": ".", "tasks": {"t": {"command": TASKS["infer"]["command"]}}}))
    summary = cli("run", file).stderr
    assert "to retry" in summary and "--keep-results" not in summary


TOLERANT_PROGRAM = """
import os, time
import ffd

def predict(shard):
    while shard == "s30" and not os.path.exists("go"):
        time.sleep(0.05)
    assert not shard.endswith("7") or os.path.exists("repaired")
    with open("done", "a") as file:
        file.write(shard + " ")

ffd.work_queue([f"s{n}" for n in range(40)], predict, durable=True, keep_going=True, skip_spare_workers=True)
"""


@pytest.mark.full
@pytest.mark.parametrize("named_data", [[], ["repaired"]], ids=["other-repair", "named-data-repair"])
def test_bad_and_hanging_values_are_named_and_spare_workers_never_start(daemon, tmp_path, named_data):
    cli = partial(run_ffd, "--address", daemon.address, cwd=tmp_path)
    (tmp_path / "infer.py").write_text(TOLERANT_PROGRAM)  # With `-c`, the command would name the program's files.
    infer = {"foreach": "range(5)", "resources": {"gpus": 1}, "command": [sys.executable, "infer.py", *named_data]}
    (tmp_path / "batch.json").write_text(json.dumps({"name": "batch", "tasks": {"infer": infer}}))

    def page():
        return json.loads(cli("describe", "batch/infer", "-o", "json").stdout)["task"]

    assert cli("submit", "batch.json").returncode == 0
    eventually(lambda: page()["counts"].get("skipped") == 3)
    eventually(lambda: [value["name"] for value in page()["current_values"] if value["age_ms"]] == ['"s30"'])
    described = cli("describe", "batch").stdout
    assert '"s30"' in described.partition("Current values")[2] and '"s17"' in described.partition("Failed values")[2]
    (tmp_path / "go").touch()
    assert cli("wait", "batch").returncode == 1
    assert 'all failed values: "s7", "s17", "s27", "s37"' in cli("describe", "batch").stdout
    assert "last exception: AssertionError; 36 of 40 values done; " in page()["cause"]["message"]
    assert (page()["done_values_count"], page()["failed_values_count"]) == (36, 4)

    (tmp_path / "repaired").touch()
    retried = cli("retry", "batch", "--wait")
    if named_data:
        assert retried.returncode and "will start over, because repaired changed" in retried.stderr
        retried = cli("retry", "batch", "--keep-results", "--wait")
    assert retried.returncode == 0, retried
    assert sorted((tmp_path / "done").read_text().split()[36:]) == ["s17", "s27", "s37", "s7"]
    assert (page()["counts"], page()["done_values_count"]) == ({"succeeded": 2, "skipped": 3}, 40)
