"""A GPU task is warned of a driver problem exactly if it ran on the node while the problem lasted."""

import pytest

from ffd.core.cluster.node_problems import with_problems
from ffd.core.model import Node
from ffd.core.reports import InventoryReported
from ffd.core.row_parts.node_problem import NodeProblem
from ffd.core.text import DRIVER_PROBLEM
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

HEALTHY = Node("n", "H100", 4)


@pytest.mark.parametrize(
    ("kind", "warned"), [("driver-warning", {1, 2}), ("cuda-failed", {1}), ("stuck-replica", set())]
)
def test_which_runs_are_warned(kind, warned) -> None:
    cluster = Cluster((HEALTHY,), lambda attempt, rank: Behaviour(run_ms=600_000))
    for node in (HEALTHY, with_problems(HEALTHY, [NodeProblem(kind, "error 803")]), HEALTHY):
        cluster.send(InventoryReported((node,)))
        cluster.send(submit(spec(task("gpu", resources=gpus(1)), task("cpu"))))
        cluster.run(10_000)
        cluster.restart()

    running = list(cluster.state.active_attempts())
    found = {(each.workflow, each.task) for each, attempt, _ in running if DRIVER_PROBLEM in (attempt.warnings or ())}
    assert len(running) == 6 and found == {(workflow, "gpu") for workflow in warned}
