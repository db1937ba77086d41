"""A hung gang names the awaited rank on the local runtime."""

from __future__ import annotations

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
def test_the_one_line_job_leaves_a_sick_node_and_ends_with_the_same_weights(
    site: Site, pytorch_env: dict[str, str]
) -> None:
    project = site.shared / "project"
    project.mkdir()
    shutil.copy(Path(__file__).parents[1] / "support/hanging_training.py", project)
    (project / "train.py").write_text(ON_SICK_NODE)
    env = {
        **pytorch_env,
        "XDG_CACHE_HOME": site.mount,
        "PYTHONPYCACHEPREFIX": str(programs().parent / "bytecode"),
        "PYTHONDONTWRITEBYTECODE": "",
    }
    options = ["--nodes", "2", "--gpus", "2", "--launcher", "torchrun", "--checkpoint", "out"]
    options += [f"--env={name}={value}" for name, value in env.items()]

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
        shutil.rmtree(project / "out", ignore_errors=True)
        (project / "out").mkdir()
        result = site.run("submit", "--name", name, *options, "--", "train.py", orders, "--watchdog", "5", cwd=project)
        assert result.returncode == 0, result
        attempts = eventually(follow, timeout_s=400)
        log = site.ffd("logs", name)
        print(site.ffd("logs", f"{name}/main#1"), site.ffd("why", name), site.ffd("describe", name))
        return re.findall(r"weights (\w+)", log), attempts

    weights, (first, second) = train("disturbed", "node-0001")
    assert set(first["nodes"]) - set(second["nodes"]) == {"node-0001"}
    assert "for rank 3 (replica 1 on node-0001), which had not joined" in first["cause"]["hang"]["text"]
    assert weights and weights == train("calm", "")[0]
