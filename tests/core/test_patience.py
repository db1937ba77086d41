"""Test that gangs which share a deferred search for victims each wait no longer than `patience_ms`."""

from random import Random

from support import effort
from support.core.faulty_cluster import HOUR_MS, MINUTE_MS, FaultyCluster

from ffd.core.commands import Resume, SetQuota, Suspend
from ffd.core.spec import Timeouts
from ffd.testing.builders import nodes
from ffd.testing.cluster import Behaviour

LONGEST_MS = 10 * MINUTE_MS + 2_000  # the default patience, and the time to stop a victim


def waits_ms(ends: list[int], resumed_at: list[int]) -> list[int]:
    """Return how long a gang waits to reclaim a node, and then how long each older one does that is resumed later.

    `ends` has the borrowers' time limits. All times are minutes after the gang's arrival.
    """
    cluster = FaultyCluster(nodes(len(ends), gpu_count=1))
    cluster.send(SetQuota(tenant="ann", changes={"gpus": {"nominal": 1_000 * len(ends), "borrow_max": None}}))
    for index, end in enumerate(ends):
        limit_ms = end * MINUTE_MS
        cluster.add("bob", Behaviour(run_ms=limit_ms - 1), name=f"b{index}", timeouts=Timeouts(run_ms=limit_ms))
    older = []
    for _ in resumed_at:  # Their time limit puts them into another lane than the gang.
        older.append(cluster.add("ann", timeouts=Timeouts(run_ms=200 * HOUR_MS)))
        cluster.send(Suspend(workflow=older[-1]))

    arrived_at_ms = cluster.now_ms
    queued_at_ms = {cluster.add("ann", name="gang"): arrived_at_ms}
    for run, minute in zip(older, resumed_at, strict=True):
        cluster.run(arrived_at_ms + minute * MINUTE_MS - cluster.now_ms)
        cluster.send(Resume(workflow=run))
        queued_at_ms[run] = cluster.now_ms
    cluster.run(HOUR_MS)
    return [cluster.starts_ms(run)[0] - at_ms for run, at_ms in queued_at_ms.items()]


def test_gang_shares_no_wait_that_outlasts_its_own_patience() -> None:
    """The older run takes the node that is free after 8 minutes. It could have waited for the next, unlike the gang."""
    assert 0 < waits_ms(ends=[8, 11], resumed_at=[1])[0] <= LONGEST_MS


@effort.each_seed([*range(6), 32, 196], fresh=200)
def test_similar_gangs_each_start_within_their_own_patience(seed: int) -> None:
    rng = Random(seed)
    ends = [rng.randint(2, 9), *[rng.choice((rng.randint(2, 20), 600)) for _ in range(3)]]
    resumed_at = sorted(rng.randint(1, 9) for _ in range(rng.randint(1, 3)))
    assert max(waits_ms(ends, resumed_at)) <= LONGEST_MS
