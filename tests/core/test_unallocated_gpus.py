"""Test the classes of unallocated GPUs, the views of reserved GPUs, and who learns which names from them."""

import json
import random

import pytest
from msgspec.structs import replace
from support.core.stalled_cluster import NAMES, OVERTAKES, submissions

from ffd.core.commands import Cancel, Cordon, SetQuota, Suspend, Uncordon
from ffd.core.model import Node, Use
from ffd.core.pages import ReservationPage
from ffd.core.policy import Policy
from ffd.core.resources import capacity_of
from ffd.core.spec import Gang, Resources, Timeouts
from ffd.testing.builders import from_yaml, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.cluster import gpu_pages, node_detail, node_pages
from ffd.views.gpu_map import rack_pages
from ffd.views.overview import overview_page
from ffd.views.unallocated_gpus import GpuLevels, classify_gpus
from ffd.views.why import explain

HOUR_MS = 3_600_000
FOUR_NODES = nodes(4, gpu_count=8, gpu_type="H100")


def cluster_of(inventory=FOUR_NODES, **policy) -> Cluster:
    return Cluster(inventory, lambda *_: Behaviour(run_ms=200 * HOUR_MS), policy=Policy(**policy), now_ms=HOUR_MS)


def stalled(count=4, **service_fields) -> Cluster:
    cluster = cluster_of(**OVERTAKES)
    for command in submissions(**service_fields)[:count]:
        cluster.send(command)
        cluster.run(120_000)  # until the scheduler has reviewed the queue
    return cluster


def classes(cluster: Cluster):
    return classify_gpus(cluster.state, cluster.now_ms)


def whole(**counts: float) -> GpuLevels:
    return GpuLevels(**{name: round(count * 1_000) for name, count in counts.items()})


def start(cluster: Cluster, name: str, resources: Resources, project="default", **fields) -> None:
    cluster.send(submit(spec(task("t", resources=resources, **fields), name=name), project=project))
    cluster.run(1_000)


def test_a_reservation_counts_once_it_holds_work_back():
    assert classes(stalled(1)).levels == whole(allocated=1, free=31)
    assert classes(stalled(2)).levels == whole(allocated=1, free_waiting=31)
    assert classes(stalled(4)).levels == whole(allocated=5, reserved=27)
    assert [classes(stalled(count)).stalled_millis for count in (2, 3, 4)] == [0, 0, 27_000]


def test_a_drain_with_a_known_start_is_reserved_but_not_stalled():
    cluster = stalled(timeout="10h")
    assert classes(cluster).levels == whole(allocated=1, reserved=31) and not classes(cluster).stalled
    (page,) = gpu_pages(cluster.state, cluster.now_ms)[0].reservations
    assert page.start_at_ms == pytest.approx(11 * HOUR_MS, abs=60_000)


@pytest.mark.parametrize("is_overdue_first", [False, True])
def test_a_task_that_outlasts_its_estimate_stalls_the_cluster(is_overdue_first):
    cluster = cluster_of()
    cluster.state.duration_estimates.learn("apps/endpoint", "serve", HOUR_MS)
    service, *others = submissions()
    cluster.send(service)
    cluster.run(100 * HOUR_MS if is_overdue_first else 1_000)
    for command in others:
        cluster.send(command)
    assert bool(classes(cluster).stalled) == is_overdue_first
    cluster.run(2 * HOUR_MS)
    assert classes(cluster).stalled_millis == 31_000


@pytest.mark.parametrize("command", [Cancel, Suspend])
@pytest.mark.parametrize("order", [(4, 3, 2, 1), (1, 2, 3, 4)])
def test_a_reservation_ends_with_its_gangs_wait(command, order):
    cluster = stalled(timeout="10h")
    cluster.send(*(command(workflow=workflow, by="ann") for workflow in order))
    assert classes(cluster).levels == whole(allocated=1, free=31)


def test_a_starvation_hold_reserves_gpus_for_its_gang():
    cluster = stalled()
    cluster.run(7 * HOUR_MS)
    start(cluster, "later", gpus(2))
    assert cluster.state.ready_queue.holds and classes(cluster).stalled_millis == 27_000
    (page,) = gpu_pages(cluster.state, cluster.now_ms, lambda project: True)[0].reservations
    assert (page.gang, page.blocker, page.blocker_count) == (NAMES["llm"], NAMES["apps"], 2)


def test_work_that_waits_for_quota_is_not_stalled():
    cluster = stalled(3)
    cluster.send(SetQuota(tenant="vision", changes={"gpus": {"nominal": 4_000, "borrow_max": 0}}, by="root"))
    cluster.send(submissions()[3])
    assert classes(cluster).levels.reserved == 27_000 and not classes(cluster).stalled


def test_only_the_gpus_that_the_gang_needs_are_reserved():
    cluster = cluster_of(nodes(2, gpu_count=8))
    cluster.send(submit(from_yaml("tasks: {t: {run: a, timeout: 5h, resources: {gpus: 4}}}")))
    start(cluster, "gang", gpus(6), replicas=2)
    start(cluster, "behind", gpus(8))
    assert classes(cluster).levels == whole(allocated=4, reserved=8, free_waiting=4)


def test_a_task_that_can_never_run_or_needs_no_gpu_is_not_waiting_work():
    cluster = cluster_of(nodes(1, gpu_count=8, cpu_millis=1_000))
    start(cluster, "huge", gpus(8), replicas=2)
    start(cluster, "cpu", Resources(cpu_millis=1_000))
    start(cluster, "cpu", Resources(cpu_millis=1_000))
    assert classes(cluster).levels == whole(free=8)


def test_down_and_outside_gpus_and_fractions():
    cluster = cluster_of(
        (
            Node("a", gpu_count=8, others=Use(gpu_count=3)),
            Node("b", gpu_count=8, others=Use(gpu_count=2), conditions={"lost": "lost: not ready"}, taints=("lost",)),
            Node("c", gpu_count=4, lost_gpus=(1,), filled_gpus=(2,)),
            Node("d", mig={"7g.80gb": 3}, others=Use(mig={"7g.80gb": 1})),
            Node("e", gpu_count=8),
        )
    )
    cluster.send(Cordon(nodes=("e",), by="ann", why=""))
    start(cluster, "part", Resources(gpu_count=1, gpu_millis=250))
    start(cluster, "slice", Resources(mig_count=1, mig_profile="7g.80gb"))
    assert classes(cluster).levels == whole(allocated=1.25, outside=7, down=15, free=7.75)


def test_a_recovering_gang_reserves_its_nodes():
    cluster = cluster_of()
    start(cluster, "big", gpus(8), project="llm", replicas=3, retries=1)
    start(cluster, "small", gpus(2), project="apps")
    cluster.lose("n1")
    cluster.run(60_000)
    start(cluster, "behind", gpus(1), project="vision")
    assert classes(cluster).levels == whole(allocated=2, reserved=22) and classes(cluster).stalled_millis == 22_000
    (page,) = gpu_pages(cluster.state, cluster.now_ms, lambda project: True)[0].reservations
    assert (page.gang, page.is_recovering, page.blocker) == ("big.1/t of llm", True, "small.1/t of apps")
    assert "in that gang's way: small.1/t of apps" in repr(explain(cluster.state, 3, "t", -1, cluster.now_ms))


def test_the_views_name_the_gang_and_the_task_in_its_way():
    cluster = stalled()
    cluster.send(Cancel(workflow=3, by="ann"))
    cluster.run(60_000)
    state, now_ms = cluster.state, cluster.now_ms
    (page,) = gpu_pages(state, now_ms, lambda project: True)
    assert (page.free_count, page.reserved_millis) == (31, 31_000)
    assert page.reservations == (
        ReservationPage(gpu_millis=31_000, node_count=4, gang=NAMES["llm"], blocker=NAMES["apps"], blocker_count=1),
    )
    listed = node_pages(state, is_visible=lambda project: True)
    assert sorted(node.reserved_gpu_millis for node in listed) == [7_000, 8_000, 8_000, 8_000]
    assert {(node.state, node.why, node.reserved_for) for node in listed} == {("ready", "", NAMES["llm"])}
    assert f"in that gang's way: {NAMES['apps']}" in repr(explain(state, 4, "tune", -1, now_ms))


def test_a_readers_short_task_is_not_blamed_for_a_hidden_service():
    cluster = stalled(2)
    start(cluster, "short", gpus(2), project="vision", timeouts=Timeouts(run_ms=10 * HOUR_MS))
    cluster.run(120_000)
    start(cluster, "held", gpus(2), project="vision")
    start(cluster, "held", gpus(2), project="vision")
    state, later_ms, is_visible = cluster.state, cluster.now_ms + 2 * HOUR_MS, "vision".__eq__
    (page,) = gpu_pages(state, later_ms, is_visible)[0].reservations
    assert (page.blocker, page.blocker_count) == ("", 2)
    (alert,) = overview_page(state, is_visible, (), "", later_ms, stalled_since_ms=cluster.now_ms).alerts
    assert alert.text.startswith("stalled by a task of another project and 1 other task:") and not alert.ref
    assert "in that gang's way" not in repr(explain(state, 5, "t", -1, later_ms, frozenset({"vision"})))


def test_a_guest_that_the_gang_may_stop_is_not_in_its_way():
    cluster = stalled(3)
    cluster.send(Cancel(workflow=3, by="ann"))
    cluster.run(20 * HOUR_MS)
    start(cluster, "guest", gpus(2), project="vision", timeouts=Timeouts(run_ms=HOUR_MS), retries=1)
    assert cluster.state.allocations.guests
    (page,) = gpu_pages(cluster.state, cluster.now_ms, lambda project: True)[0].reservations
    assert (page.gpu_millis, page.blocker, page.blocker_count) == (29_000, NAMES["apps"], 1)


@pytest.mark.safety
@pytest.mark.parametrize("visible", [(), ("vision",), ("apps", "vision"), ("llm", "vision"), ("apps", "llm", "vision")])
def test_a_reader_learns_only_the_names_of_her_projects(visible):
    cluster = stalled()
    state, later_ms, is_visible = cluster.state, cluster.now_ms + 2 * HOUR_MS, visible.__contains__
    gang_only = [
        node_pages(state, is_visible=is_visible),
        node_detail(state, "n4", is_visible=is_visible).node,
        rack_pages(state, is_visible),
    ]
    alerts = overview_page(state, is_visible, (), "", later_ms, stalled_since_ms=cluster.now_ms).alerts
    both = [gpu_pages(state, later_ms, is_visible), alerts]
    if visible:
        both.append(explain(state, 4, "tune", -1, later_ms, frozenset(visible)))
    for answer in map(repr, gang_only + both):
        assert ("pretrain" in answer) == ("llm" in answer) == ("llm" in visible), answer
    for answer in map(repr, both):
        assert ("endpoint" in answer) == ("apps" in answer) == ("apps" in visible), answer
    first_visible = "1/serve" if "apps" in visible else "3/tune"
    assert [alert.ref for alert in alerts] == [first_visible if visible else ""]


@pytest.mark.parametrize("seed", range(8))
def test_the_classes_always_add_up_and_reading_them_changes_nothing(seed):
    def play(reads: bool) -> list[str]:
        rng = random.Random(seed)
        inventory = (*FOUR_NODES[:3], replace(FOUR_NODES[3], others=Use(gpu_count=2)))
        cluster = Cluster(
            inventory,
            lambda attempt, rank: Behaviour(run_ms=attempt.workflow * 400_000, exit_code=attempt.workflow % 4 == 0),
            policy=Policy(overtakes_count=2, starvation_ms=HOUR_MS),
            now_ms=HOUR_MS,
            is_checked=False,
        )
        for number in range(1, 30):
            fields = {"run": "a", "retry": 1, "resources": {"gpus": rng.choice([0.5, 1, 4, 8])}}
            fields |= rng.choice([{}, {"timeout": "2h"}, {"gang": 3, "resources": {"gpus": 8}}])
            document = from_yaml(json.dumps({"name": f"w{number % 5}", "tasks": {"t": fields}}))
            cluster.send(submit(document, project=rng.choice("abc"), priority=rng.choice([500, 500, 900])))
            node = (rng.choice(inventory).name,)
            cluster.send(rng.choice([Cordon, Uncordon, Uncordon, Uncordon])(nodes=node, by="ann"))
            cluster.send(Cancel(workflow=rng.randint(1, 4 * number), by="ann"))
            cluster.run(rng.choice([1, 5_000, 900_000]))
            if reads:
                levels = classes(cluster).levels
                assert sum(levels) == capacity_of(inventory)["gpus"] and min(levels) >= 0, levels
        return cluster.lines()

    assert play(reads=True) == play(reads=False)


@pytest.mark.parametrize("seed", range(12))
def test_why_blames_a_missing_timeout_only_if_it_names_a_task_without_one(seed):
    rng = random.Random(seed)
    cluster = cluster_of(nodes(2, gpu_count=8, gpu_type="H100"), overtakes_count=rng.choice([1, 2, 100]))
    timeouts = [Timeouts(), Timeouts(run_ms=100 * HOUR_MS)]
    start(cluster, "service", gpus(1))
    start(cluster, "timed", gpus(8), timeouts=timeouts[1])
    start(cluster, "gang", gpus(8), gang=Gang(2))
    for number in range(rng.randint(0, 3)):
        start(cluster, f"later{number}", gpus(2), timeouts=rng.choice(timeouts))
    cluster.run(rng.choice([1_000, 120_000, 30 * HOUR_MS]))

    for cancelled in (1, 4, 5, 6):
        cluster.send(Cancel(workflow=cancelled))
        cluster.run(rng.choice([0, 1_000, 120_000]))
        page = explain(cluster.state, 3, "t", 0, cluster.now_ms)
        assert ("has no timeout" in page.answer.when) == any(not holder.ends_at_ms for holder in page.holders)
