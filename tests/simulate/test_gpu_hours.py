"""Test how a simulation divides the cluster's GPU-hours."""

import json
import random
import re

import pytest
from click.testing import CliRunner

from ffd.cli.main import main

HEADER = "submit_s,duration_s,gpus,project,name\n0,1,1,apps,first\n"


def simulate(tmp_path, rows: list[str], *options: str):
    (tmp_path / "jobs.csv").write_text(HEADER + "\n".join(rows))
    result = CliRunner().invoke(main, ["simulate", str(tmp_path / "jobs.csv"), "--nodes", "4x8:H100", *options])
    assert result.exit_code == 0, result.output
    return result


def test_a_stalled_cluster_is_reserved(tmp_path):
    rows = ["2,604800,1,apps,endpoint", "60,3600,32,llm,pretrain"]
    rows += [f"{120 + number},10,4,vision,job{number}" for number in range(0, 400, 20)]
    result = simulate(tmp_path, rows, "--for", "1d", "--html", str(tmp_path / "report.html"))
    assert re.search(r"reserved +740\.\d\d +96\.4%\n.*total +768.00 +100.0%", result.stdout, re.DOTALL), result.stdout
    assert "<td>reserved</td><td>740." in (tmp_path / "report.html").read_text()


@pytest.mark.parametrize("options", [(), ("--for", "30d"), ("--for", "2d", "--node-mtbf", "12h")])
def test_the_classes_add_up_to_the_capacity(tmp_path, options):
    rng = random.Random(1)
    rows = [f"{number * 900},{rng.randint(60, 9000)},{rng.choice([1, 4, 16])},p,job" for number in range(1, 40)]
    result = json.loads(simulate(tmp_path, rows, *options, "-o", "json").stdout)
    cluster = result["cluster"]
    assert cluster["total_gpu_hours"] == pytest.approx(32 * (result["end_ms"] - result["begin_ms"]) / 3.6e6, abs=0.001)
    assert cluster["failed_gpu_hours"] == pytest.approx(result["total"]["lost_hours"], abs=0.001)
    assert bool(cluster["down_gpu_hours"]) == ("--node-mtbf" in options)


CHECKPOINTED = """
for: 3d
arrivals: {process: poisson, per_hour: 3}
jobs:
  - {name: tune, priority: 700, duration: 1h, task: {resources: {gpus: 4}}}
  - {name: pretrain, duration: 3h, task: {resources: {gpus: 8}, gang: 2, checkpoint: true}}
failures: {rate: 0.2}
"""


def test_both_tables_lose_the_same_hours_if_tasks_save_checkpoints(tmp_path):
    (tmp_path / "jobs.yaml").write_text(CHECKPOINTED)
    arguments = ["simulate", str(tmp_path / "jobs.yaml"), "--nodes", "4x8:H100", "-o", "json"]
    result = json.loads(CliRunner().invoke(main, arguments).stdout)
    cluster, total = result["cluster"], result["total"]
    assert cluster["preempted_gpu_hours"] > 0 and cluster["failed_gpu_hours"] > 0
    assert cluster["preempted_gpu_hours"] + cluster["failed_gpu_hours"] == pytest.approx(total["lost_hours"], abs=0.001)
    assert cluster["running_gpu_hours"] == pytest.approx(total["used_hours"] - total["lost_hours"], abs=0.001)
