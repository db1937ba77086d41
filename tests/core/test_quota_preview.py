"""The preview of a quota change names the tasks that the change then stops."""

import re
from random import Random

import pytest
from support import effort
from support.core.busy_cluster import MINUTE, Busy

from ffd.core.commands import SetQuota
from ffd.core.spec import Checkpoint
from ffd.errors import Refusal
from ffd.views import quota_preview
from ffd.views.quota_preview import preemption_warnings


def nominal(tenant: str, gpu_count: int) -> SetQuota:
    return SetQuota(tenant=tenant, changes={"gpus": {"nominal": 1_000 * gpu_count}})


def preview(cluster: Busy, command: SetQuota) -> str:
    return "".join(preemption_warnings(cluster.state, command, cluster.now_ms))


def test_raising_a_quota_names_the_borrowers_that_it_stops() -> None:
    cluster = Busy(2)
    borrowers = [cluster.start(), cluster.start(checkpoint=Checkpoint())]
    cluster.start(2, "llm")
    assert not preview(cluster, nominal("llm", 8)) and not preview(cluster, nominal("unknown", 16))
    assert preview(cluster, nominal("llm", 16)) == (
        "the new quota of llm preempts 2 tasks: job1.1/t in others (no `checkpoint`), job2.1/t in others"
    )
    cluster.run(20 * MINUTE)
    assert not cluster.preempted() and not cluster.state.tenancy.has_quotas
    cluster.send(nominal("llm", 16))
    assert cluster.preempted() == borrowers


def test_lowering_a_quota_names_its_own_tasks() -> None:
    cluster = Busy(1)
    cluster.send(nominal("others", 8), nominal("llm", 8))
    cluster.start()
    cluster.start(1, "llm")
    assert "preempts 1 task: job1.1/t in others" in preview(cluster, nominal("others", 4))


def test_preview_of_a_large_change_is_a_lower_bound() -> None:
    cluster = Busy(10)
    cluster.start(gpu_count=1, foreach=tuple(range(80)))
    cluster.start(1, "llm", gpu_count=1, foreach=tuple(range(80)))
    assert f"preempts at least {quota_preview.MAX_CYCLES} tasks" in preview(cluster, nominal("llm", 80))


def test_invalid_quota_is_refused() -> None:
    with pytest.raises(Refusal, match="unknown resource"):
        preview(Busy(1), SetQuota(tenant="llm", changes={"gups": {"nominal": 1}}))


@effort.each_seed(range(12), fresh=100)
def test_preview_counts_the_tasks_that_the_change_stops(seed: int) -> None:
    rng = Random(seed)
    nodes_count = rng.randint(1, 4)
    gpu_count = rng.choice((1, 2, 4, 8))
    cluster = Busy(nodes_count)
    for _ in range(nodes_count):
        size = rng.choice((2, 4, 8))
        cluster.start(1, rng.choice("ab"), gpu_count=size, foreach=tuple(range(8 // size)))
        cluster.run(rng.randint(30, 300) * MINUTE)  # The victims' costs then keep their order for a while.
    cluster.start(1, "llm", gpu_count=gpu_count, foreach=tuple(range(rng.randint(1, 6))))
    command = nominal("llm", rng.randint(0, 8 * nodes_count))

    found = re.search(r"preempts (\d+) task", preview(cluster, command))
    cluster.send(command)
    cluster.run(20 * MINUTE)
    assert len(cluster.preempted()) == (int(found[1]) if found else 0)
