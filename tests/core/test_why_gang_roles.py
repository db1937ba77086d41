"""`ffd why`, the queue and the preview of a drain for gangs with roles."""

import pytest

from ffd.core.model import Node
from ffd.core.pages import Explain
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.cluster import drain_page
from ffd.views.pending import pending_groups
from ffd.views.why import explain

RL = """
name: rl
tasks:
  t:
    roles:
      rollout: {replicas: 4, service: true, resources: {gpus: 1}, run: serve}
      trainer: {resources: {gpus: 8}, run: train}
      reward: {service: true, resources: {cpus: 6}, run: score}
"""
NEEDS = "rollout: 4 x (1 GPU) + trainer: 8 GPUs + reward: 6 cpus"


def cluster_with(*requests: str) -> Cluster:
    """Return two nodes with 8 GPUs and 8 CPUs each, on which tasks with these requests started before `rl`."""
    inventory = tuple(Node(f"n{number}", "H100", 8, cpu_millis=8_000) for number in range(2))
    world = Cluster(inventory, {"t": Behaviour(run_ms=3_600_000)})
    for text in (*(f"name: other\ntasks: {{t: {{run: x, resources: {{{each}}}}}}}" for each in requests), RL):
        world.send(submit(from_yaml(text)))
        world.run(1_000)
    return world


def why(world: Cluster, *changes: str) -> Explain:
    return explain(world.state, max(world.state.workflows), "t", 0, world.now_ms, what_if=changes)


@pytest.mark.parametrize(
    ("requests", "cause", "detail", "suggestion"),
    [
        (
            ("gpus: 5", "gpus: 4"),
            "no room for its gang role trainer",
            "gang role trainer: it needs 8 GPUs",
            "nodes=+1x8:H100",
        ),
        (
            ("cpus: 5", "cpus: 5"),
            "no room for its gang role reward",
            "gang role reward: it needs 6 cpus",
            "nodes=+1x8:H100",
        ),
        (("gpus: 6",), "for all its gang roles at once", f"it needs {NEEDS}", "roles.rollout.replicas=2"),
    ],
)
def test_the_answer_names_the_role(requests: tuple[str, ...], cause: str, detail: str, suggestion: str) -> None:
    world = cluster_with(*requests)
    page = why(world)
    assert page.answer.summary.endswith(f"{cause}.") and detail in page.answer.details
    assert page.what_ifs[0].changes == (suggestion,) and suggestion in page.answer.actions[0]
    assert [(group.task_count, group.gpu_millis) for group in pending_groups(world.state, bool)] == [(1, 12_000)]


def test_a_what_if_changes_one_role() -> None:
    world = cluster_with("gpus: 6")
    for change, outcome in (
        ("roles.trainer.gpus=6", "starts"),
        ("roles.trainer.gpus=7", "waits"),
        ("roles.rollout.replicas=3", "waits"),
        ("roles.rollout.gpu_type=L4", "waits"),
        ("gpu_type=H100", "waits"),
    ):
        assert why(world, change).what_ifs[0].outcome == outcome, change
    for change, text in (
        ("gpus=4", "gpus does not apply to a task with gang roles"),
        ("gang.min=2", "where NAME is rollout or trainer or reward"),
        ("roles.trainr.gpus=4", "did you mean roles.trainer.gpus"),
        ("roles.trainer.replicas=0", "invalid value"),
    ):
        with pytest.raises(Refusal) as raised:
            why(world, change)
        assert text in f"{raised.value.message} {raised.value.hint}"


def test_a_running_gang_counts_the_gpus_of_each_role() -> None:
    world = cluster_with()
    before = [node.whole_count for node in world.state.capacity.order]
    (stop,) = drain_page(world.state, ["n0"], {}, None, world.now_ms).stops
    assert (stop.replica_count, stop.gpu_millis, stop.elsewhere) == (6, 12_000, ())
    assert [node.whole_count for node in world.state.capacity.order] == before
    world.send(submit(from_yaml(RL)))
    assert [holder.gpu_millis for holder in why(world).holders] == [12_000]
