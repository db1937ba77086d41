"""What is learnt reaches who waits: the lane, the order, what is expected. And who need not take a turn."""

from __future__ import annotations

import pytest

from ffd.core import events as ev
from ffd.core.commands import Resume, SetQuota
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.spec import Spec, Timeouts
from ffd.core.views.why import explain
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

HOUR_MS = 3_600_000


def starts(cluster: Cluster, name: str) -> list[int]:
    """When attempts of this task were admitted."""
    return [
        at_ms for at_ms, event in cluster.event_log if isinstance(event, ev.ItemAdmitted) and event.attempt.task == name
    ]


def test_items_that_wait_go_ahead_once_it_is_known_that_they_are_short() -> None:
    """`hold` leaves 4 of 8 GPUs for ten minutes, then `node` wants them all: meanwhile there is room for the short."""
    script = {"hold": Behaviour(run_ms=600_000), "short": Behaviour(run_ms=3_000), "node": Behaviour(run_ms=5_000)}
    cluster = Cluster(nodes(1, gpu_count=8), script)
    hold = task("hold", resources=gpus(4), timeouts=Timeouts(run_ms=600_000))
    short = task("short", resources=gpus(1), foreach=tuple(range(60)))
    cluster.send(submit(spec(hold)), submit(spec(short, name="sweep")))
    cluster.run(2_000)
    assert len(starts(cluster, "short")) == 4, "nothing is known yet"
    cluster.send(submit(spec(task("node", resources=gpus(8))), project="other"))
    cluster.run(60_000)
    assert len(starts(cluster, "short")) == 60
    cluster.run(600_000)
    assert starts(cluster, "node") == [600_100]


def test_the_shorter_goes_first_as_soon_as_it_is_known() -> None:
    script = {"long": Behaviour(run_ms=9_000), "short": Behaviour(run_ms=2_000)}
    cluster = Cluster(nodes(1, gpu_count=1), script, policy=Policy(order="sjf"))
    for name in ("long", "short"):
        cluster.send(submit(spec(task(name, resources=gpus(1), foreach=(1, 2, 3)), name=name)))
    cluster.run(100_000)
    assert starts(cluster, "short")[-1] < starts(cluster, "long")[1]


def test_waiting_is_not_forgotten_when_more_is_learnt() -> None:
    """What an item earned by waiting stays with it in its new lane."""
    cluster = Cluster(nodes(1, gpu_count=1), {"a": Behaviour(run_ms=5_000)})
    cluster.send(submit(spec(task("a", resources=gpus(1), foreach=tuple(range(5))))))
    cluster.run(5_200)
    (lane,) = cluster.state.ready_queue.lanes.values()
    assert lane.kind.duration_ms == 5_000
    assert {entry[5] for entry in lane.entries()} == {0}


def test_an_expected_start_rests_on_what_was_learnt_not_on_a_time_out() -> None:
    cluster = Cluster(nodes(1, gpu_count=8), {"a": Behaviour(run_ms=8_000)})
    day = spec(task("a", resources=gpus(8), timeouts=Timeouts(run_ms=24 * HOUR_MS)))
    cluster.send(submit(day))
    cluster.run(10_000)
    cluster.send(*[submit(day)] * 2)
    found = explain(cluster.state, 3, "a", 0, cluster.now_ms)
    assert found.start_at_ms == pytest.approx(cluster.now_ms + 8_000, abs=100)


def bounded(*asked: int) -> Spec:
    """One at a time; each task asks so many GPUs."""
    tasks = [task(f"t{number}", resources=gpus(count)) for number, count in enumerate(asked)]
    return spec(*tasks, max_parallel=1)


def test_more_than_a_quota_can_give_holds_no_place_until_there_is_more() -> None:
    cluster = Cluster(nodes(1, gpu_count=8))

    def quota(count: int) -> SetQuota:
        return SetQuota(tenant="default", changes={"gpus": {"nominal": count * 1_000, "borrow_max": 0}})

    cluster.send(quota(4))
    cluster.send(submit(bounded(8, 1, 1)))
    cluster.run(5_000)
    assert [len(starts(cluster, name)) for name in ("t0", "t1", "t2")] == [0, 1, 1]
    cluster.send(quota(8))
    cluster.run(5_000)
    assert cluster.states() == {"": "succeeded", "t0": "succeeded", "t1": "succeeded", "t2": "succeeded"}


def test_what_ran_before_its_nodes_went_gives_its_place() -> None:
    """`t0` is lost with the only node that could hold it: `t1` goes on, also after a restart."""
    inventory = (Node("a", gpu_type="A", gpu_count=8), Node("b", gpu_type="B", gpu_count=1))
    cluster = Cluster(inventory, {"t0": Behaviour(run_ms=HOUR_MS)})
    cluster.send(submit(bounded(8, 1)))
    cluster.run(1_000)
    assert not starts(cluster, "t1")
    cluster.lose("a")
    cluster.run(100)
    cluster.restart()
    cluster.run(10_000)
    assert len(starts(cluster, "t1")) == 1
    assert cluster.state.workflows[1].infeasible == {0}


def test_a_workflow_that_an_older_release_suspended_has_its_full_time_when_it_is_resumed() -> None:
    """Its log does not say that clocks stood still, so nobody knows since when: they begin anew."""
    cluster = Cluster(nodes(1, gpu_count=1), {"long": Behaviour(run_ms=HOUR_MS)})
    waits = task("waits", resources=gpus(1), timeouts=Timeouts(queue_ms=10_000))
    cluster.send(submit(spec(task("long", resources=gpus(1)), waits)))
    cluster.run(1_000)
    cluster.state.apply(ev.WorkflowSuspended(1, "ann"), cluster.now_ms)
    cluster.ledger.replayed.apply(ev.WorkflowSuspended(1, "ann"), cluster.now_ms)
    cluster.run(60_000)
    cluster.send(Resume(workflow=1, by="ann"))
    cluster.run(9_000)
    assert cluster.states()["waits"] == "open"
    cluster.run(2_000)
    assert cluster.states()["waits"] == "failed"
