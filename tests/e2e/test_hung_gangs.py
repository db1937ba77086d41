"""A hung gang names the awaited rank on the local runtime."""

import json
import re
import shutil
import sys
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.hang_scenario import check_hang
from support.e2e.harness import RealDaemon
from support.e2e.incident_scenario import Site
from support.forked_cli import run_ffd
from support.pytorch import programs
from support.pytorch import pytorch_env as pytorch_env
from support.waiting import eventually

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    directory = tmp_path_factory.mktemp("s")
    daemon = RealDaemon(directory / "d", "--pretend", "4x2:H100")
    anyio.run(daemon.start)
    try:
        run = partial(run_ffd, "--address", daemon.address)
        yield Site(run, daemon.kill, directory, str(directory), {"resources": {"gpus": 2}}, sys.executable)
    finally:
        daemon.stop()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("ending", ["watchdog", "timeout"])
def test_the_awaited_node_is_replaced(site: Site, ending: str) -> None:
    check_hang(site, ending)
    site.ffd("rm", "-y", f"{ending}.1")
    assert re.search(r"AWAITED NODE.*\nnode-\d+ +ready +1 +1 ", site.ffd("nodes", "--failures"))
    assert json.loads(site.ffd("nodes", "--failures", "-o", "json")) == []


UNDECIDED = {  # what rank 1 does, what the others do, and the note
    "moving": (
        "for line in range(10**6): exec('\\n' * line + 'time.sleep(0.1)')",
        "time.sleep(600)",
        "rank 1 on node-0001 was still working, so the timeout may be too short; the stacks are in the log of rank 0",
    ),
    "left": ("time.sleep(600)", "pass", "only rank 1 was still running; the stacks are in the log of rank 1"),
}


@pytest.mark.full
@pytest.mark.parametrize("case", UNDECIDED)
def test_weak_evidence_accuses_nobody_and_points_to_the_stacks(site: Site, case: str) -> None:
    odd, usual, note = UNDECIDED[case]
    program = f"import os, time\nprint('up', flush=True)\nif os.environ['FFD_RANK'] == '1':\n {odd}\nelse:\n {usual}"
    task = {**site.fields, "gang": 3, "command": [sys.executable, "-c", program], "timeout": {"idle": "5s"}}
    (site.shared / "flow.json").write_text(json.dumps({"name": case, "tasks": {"t": task}}))
    assert site.run("run", site.shared / "flow.json").returncode
    cause = json.loads(site.ffd("describe", f"{case}/t[0]", "-o", "json"))["item"]["cause"]
    assert (cause["kind"], cause["hang"]["kind"], cause["hang"]["text"]) == ("timeout", "unknown", note)
    assert note in " ".join(site.ffd("why", case).split())
    assert "Stacks of" in site.ffd("logs", f"{case}/t", "--rank", note[-1])
    assert not site.ffd("nodes", "--failures")


# A task does not know its node, so the test tells each attempt which of its ranks is on the sick one.
ON_SICK_NODE = """import os, pathlib, sys, time
import hanging_training
order = pathlib.Path(sys.argv.pop(1), os.environ["FFD_ATTEMPT"])
while not order.is_symlink():
    time.sleep(0.1)
sys.argv.append("--rank=" + os.readlink(order))
hanging_training.main()
"""


@pytest.mark.server
@pytest.mark.full
@pytest.mark.safety
def test_a_training_leaves_a_sick_node_and_ends_with_the_same_weights(site: Site, pytorch_env: dict[str, str]) -> None:
    project = site.shared / "project"
    project.mkdir()
    shutil.copy(Path(__file__).parents[1] / "support/hanging_training.py", project)
    (project / "train.py").write_text(ON_SICK_NODE)
    env = {
        **pytorch_env,
        "PYTHONPYCACHEPREFIX": str(programs().parent / "bytecode"),
        "PYTHONDONTWRITEBYTECODE": "",
    }
    task = {
        "gang": 2,
        "resources": {"gpus": 2},
        "checkpoint": True,
        "retry": 1,
        "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
        "timeout": {"step": "30s"},
        "env": env,
    }

    def train(name: str, sick_node: str) -> tuple[list[str], list[Any]]:
        def follow() -> Any:
            item = json.loads(site.ffd("describe", f"{name}/main[0]", "-o", "json"))["item"]
            for each in item["attempts"]:
                rank = 2 * each["nodes"].index(sick_node) + 1 if sick_node in each["nodes"] else -1
                with suppress(FileExistsError):
                    (orders / str(each["attempt"])).symlink_to(str(rank))
            time.sleep(2)  # The ranks need the CPU.
            return item["state"] in ("succeeded", "failed") and item["attempts"]

        orders = site.shared / name
        orders.mkdir()
        tasks = {"main": {**task, "command": ["torchrun", "train.py", str(orders)]}}
        (project / "flow.json").write_text(json.dumps({"name": name, "code": ".", "tasks": tasks}))
        site.ffd("submit", project / "flow.json")
        attempts = eventually(follow, timeout_s=400)
        log = site.ffd("logs", name)
        print(site.ffd("logs", f"{name}/main#1"), site.ffd("why", name), site.ffd("describe", name))
        return re.findall(r"weights (\w+)", log), attempts

    weights, (first, second) = train("disturbed", "node-0001")
    assert set(first["nodes"]) - set(second["nodes"]) == {"node-0001"}
    assert "for rank 3 (replica 1 on node-0001), stuck at" in first["cause"]["hang"]["text"]
    assert weights and weights == train("calm", "")[0]
