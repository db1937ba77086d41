"""Test the allocated GPUs by phase, the pending GPUs by cause, and the overview's alerts that depend on the time."""

import random

import pytest
from msgspec.structs import astuple

from ffd.core.commands import Cancel, SetQuota
from ffd.core.spec import Gang
from ffd.testing.builders import gpus, rack, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views import pending
from ffd.views.cluster import gpu_pages
from ffd.views.overview import overview_page

NODES = (
    *rack("r1", ("a1", "a2"), gpu_type="A100", gpu_count=8),
    *rack("r2", ("h1", "h2"), gpu_type="H100", gpu_count=8),
)
MINUTE_MS = 60_000


def overview(cluster, later_ms=0, is_visible=bool):
    return overview_page(cluster.state, is_visible, (), "", cluster.now_ms + later_ms)


@pytest.mark.parametrize("seed", range(5))
def test_every_requested_gpu_is_counted_once(seed):
    rng = random.Random(seed)
    cluster = Cluster(NODES, {"t": Behaviour(start_ms=900, run_ms=3_000, stop_ms=900)})
    requested = {}
    for number in range(1, 40):
        count, replicas = rng.choice((1, 2, 8)), rng.randint(1, 2)
        requested[number] = 1_000 * count * replicas
        cluster.send(submit(spec(task("t", resources=gpus(count), gang=Gang(replicas=replicas)))))
        if rng.random() < 0.3:
            cluster.send(Cancel(workflow=rng.choice(list(cluster.state.workflows))))
        cluster.run(rng.randrange(1, 600))
        page = overview(cluster)
        assert sum(astuple(page.gpu_phases)) == page.used_millis
        assert all(sum(astuple(model.phases)) == 1_000 * model.used_count for model in gpu_pages(cluster.state))
        unfinished = sum(requested[number] for number in cluster.state.workflows)
        assert page.used_millis + pending.pending_gpu_millis(cluster.state).total() == unfinished


def test_a_slow_start_and_an_overdue_stop_are_named():
    cluster = Cluster(NODES, {"t": Behaviour(start_ms=1_000, run_ms=MINUTE_MS)})
    cluster.send(submit(spec(task("t", resources=gpus(1, gpu_millis=500)))))
    for phases, keys, advance in (
        ((0, 500, 0), ["starts"], lambda: cluster.run(2_000)),
        ((500, 0, 0), [], lambda: cluster.send(Cancel(workflow=1))),
        ((0, 0, 500), ["stops"], cluster.run),
    ):
        assert astuple(overview(cluster).gpu_phases) == phases
        assert not overview(cluster, MINUTE_MS).alerts
        alerts = overview(cluster, 11 * MINUTE_MS).alerts
        assert [(alert.key, alert.ref) for alert in alerts] == [(key, "1/t") for key in keys]
        assert not overview(cluster, 11 * MINUTE_MS, lambda project: False).alerts
        advance()


def test_the_quotas_of_many_tenants_stay_one_cause(monkeypatch):
    cluster = Cluster(NODES, {})
    for project in "abcd":
        cluster.send(SetQuota(tenant=project, changes={"gpus": {"nominal": 2_000, "borrow_max": 0}}))
        cluster.send(submit(spec(task("t", resources=gpus(2), foreach=(1, 2))), project=project))
    monkeypatch.setattr(pending, "MAX_GROUPS", 1)
    monkeypatch.setattr(pending, "MAX_CHECKED_LANES", 3)
    assert pending.pending_gpu_millis(cluster.state) == {"quota": 6_000, "other": 2_000}


def test_a_deleted_busy_node_is_a_warning_that_expires_on_a_quiet_cluster():
    cluster = Cluster(NODES, {"t": Behaviour(run_ms=MINUTE_MS)})
    cluster.send(submit(spec(task("t", resources=gpus(8), foreach=(1, 2, 3, 4)))))
    cluster.run(1_000)
    cluster.lose("h1")
    cluster.run()
    (alert,) = overview(cluster).alerts
    assert (alert.severity, alert.text) == ("warning", "1 node left the cluster while running tasks: h1")
    assert not overview(cluster, 10 * MINUTE_MS).alerts
