"""Test that fruitless searches for preemption victims are limited per second, and that no preemption is lost."""

from functools import partial
from typing import Any

import pytest
from support import effort
from support.core.guarantee_worlds import FAULTS, RESTARTS
from support.core.preemption_timeline import quota, timeline
from support.core.reclaim_check import allowed_misses_count, check_fixed_seeds, check_miss_rate, check_reclaim

from ffd.core import events as ev
from ffd.core.effects import Again
from ffd.core.limits import Limits
from ffd.core.policy import Policy
from ffd.core.queue import search_rate
from ffd.core.queue.search_rate import BACKLOG_INTERVAL_MS, BURST_COUNT, SEARCH_INTERVAL_MS, SearchRate
from ffd.core.reports import Poke
from ffd.core.scheduler import cycle
from ffd.core.step import step
from ffd.testing.builders import from_yaml, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

FUTILE_COUNT, CHURN_MS = 12, 20
TURN_MS = (FUTILE_COUNT + 2) * SEARCH_INTERVAL_MS  # one search for each lane


def busy_cluster() -> Cluster:
    """Build a full cluster whose allocations change every 20 ms, while 12 projects may preempt but find no victims.

    `lent` borrows 8 of the 9 GPUs, and `churn` runs short tasks on the other.
    """
    script = {"churn": Behaviour(start_ms=0, run_ms=CHURN_MS), "long": Behaviour(run_ms=10**9)}
    cluster = Cluster(nodes(9, gpu_count=1), script, policy=Policy(patience_ms=0), is_checked=False)
    futile = [f"futile-{number}" for number in range(FUTILE_COUNT)]
    cluster.send(quota("lent", 0), quota("churn", 1), quota("owner", 8), *(quota(name, 99) for name in futile))
    cluster.send(submit(spec(task("long", resources=gpus(1), foreach=tuple(range(8)))), project="lent"))
    cluster.send(submit(spec(task("churn", resources=gpus(1), foreach=tuple(range(2_000)))), project="churn"))
    for number, name in enumerate(futile):
        cluster.send(submit(spec(task("wide", resources=gpus(1), replicas=10 + number)), project=name))
    cluster.run(2_000)
    return cluster


def owner_starts(cluster: Cluster) -> list[str]:
    return [line for line in timeline(cluster) if line.endswith("owner/long admitted")]


def test_bucket_allows_a_burst_and_then_a_steady_rate() -> None:
    rate, times = SearchRate(), []
    for now_ms in range(10**6, 10**6 + 1_001):
        while rate.allows(now_ms):
            rate.charge(now_ms)
            times.append(now_ms - 10**6)
    assert times == [0] * BURST_COUNT + [250, 500, 750, 1_000]


@pytest.mark.full
@pytest.mark.skipif(not cycle.__file__.endswith(".py"), reason="a compiled module cannot be patched")
def test_fruitless_searches_follow_the_time_and_not_the_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster, searches, plan = busy_cluster(), [], cycle.plan_preemption

    def counted(*args: Any) -> Any:
        searches.append(args[-1])
        return plan(*args)

    monkeypatch.setattr(cycle, "plan_preemption", counted)
    cluster.run(5_000)
    assert len(cluster.of(ev.AttemptEnded)) > 300
    assert 10 <= len(searches) <= 2 * (5_000 // SEARCH_INTERVAL_MS + 1)


@pytest.mark.full
def test_every_lane_gets_its_turn_and_a_successful_one_goes_on_without_waiting() -> None:
    runs = []
    for _ in range(2):
        cluster = busy_cluster()
        cluster.send(submit(spec(task("long", resources=gpus(1), foreach=tuple(range(6)))), project="owner"))
        cluster.run(TURN_MS + 6 * 2 * SEARCH_INTERVAL_MS)
        assert len(owner_starts(cluster)) == 6
        runs.append(cluster.event_log)
    assert runs[0] == runs[1]


def test_backlog_slows_even_successful_searches_down_but_does_not_stop_them(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(nodes(8, gpu_count=1), {"long": Behaviour(run_ms=10**9)}, policy=Policy(patience_ms=0))
    sweep = spec(task("long", resources=gpus(1), foreach=tuple(range(8))))
    cluster.send(quota("owner", 8), submit(sweep, project="lent"))
    cluster.run(1_000)
    monkeypatch.setattr("ffd.testing.cluster.step", partial(step, has_backlog=True))
    cluster.send(submit(sweep, project="owner"))
    cluster.run(BACKLOG_INTERVAL_MS - 1)
    assert 1 <= len(owner_starts(cluster)) <= 2
    cluster.run(8 * BACKLOG_INTERVAL_MS)
    assert len(owner_starts(cluster)) == 8


def test_cycles_of_one_step_share_the_work_limit() -> None:
    """Each item fails as soon as it gets the only GPU, which calls for another cycle."""
    text = "tasks: {t: {foreach: '${{ range(100) }}', run: 'echo ${{ 1 / (item - item) }}', resources: {gpus: 1}}}"
    cluster = Cluster(nodes(1, gpu_count=1), limits=Limits(cycle_work_count=50))
    cluster.send(submit(from_yaml(f"fail_fast: false\n{text}")))
    assert 1 < len(cluster.of(ev.ItemAdmitted)) < 10 and Again() in cluster.effects
    cluster.run()
    assert len(cluster.of(ev.ItemAdmitted)) == 100


def test_clock_that_is_set_back_does_not_suspend_preemption() -> None:
    cluster = busy_cluster()
    cluster.now_ms -= 1_000
    cluster.send(submit(spec(task("long", resources=gpus(1), replicas=2)), project="owner"))
    for _ in range(FUTILE_COUNT + 2):
        cluster.send(Poke())
    assert len(cluster.of(ev.AttemptStopping)) == 2


@pytest.mark.full
@pytest.mark.parametrize("has_faults", [False, True])
@pytest.mark.scaled
def test_quota_is_reclaimed_without_any_burst(has_faults: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(search_rate, "BURST_COUNT", 1)
    check_fixed_seeds(range(8), has_faults=has_faults)


# The number of seeds, the burst, and the arguments of `check_reclaim`.
RECLAIM_VARIANTS = [
    (120, BURST_COUNT, False, False, FAULTS),
    (60, BURST_COUNT, False, True, FAULTS),
    (50, BURST_COUNT, True, False, FAULTS),
    (25, BURST_COUNT, True, True, FAULTS),
    (50, BURST_COUNT, True, False, RESTARTS),
    (100, 1, False, False, FAULTS),
    (100, 1, True, False, FAULTS),
]


@pytest.mark.full
@pytest.mark.scaled
@pytest.mark.timeout(3_600)
def test_the_search_rarely_misses_victims(monkeypatch: pytest.MonkeyPatch) -> None:
    """The variants are pooled, because each has too few seeds to reveal even a miss rate of 10%."""
    variants = [variant for count, *variant in RECLAIM_VARIANTS for _ in range(count)]
    seeds = effort.seeds((), fresh=len(variants))
    if not seeds:
        pytest.skip("needs the fresh seeds of --effort full")
    outcomes = {}
    for seed, (burst_count, *arguments) in zip(seeds, variants, strict=True):
        monkeypatch.setattr(search_rate, "BURST_COUNT", burst_count)
        outcomes[seed] = check_reclaim(seed, *arguments)
    check_miss_rate(outcomes)


@pytest.mark.full
@pytest.mark.parametrize("seed", [37361316, 37361351])
def test_a_gang_whose_victims_are_hard_to_find_is_not_forgotten(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The search may miss these victims. `check_reclaim` then asserts that a fresh search finds none either."""
    monkeypatch.setattr(search_rate, "BURST_COUNT", 1)
    assert check_reclaim(seed, has_faults=False, has_roles=False) != "not judged"


def test_the_check_of_the_miss_rate_allows_for_chance() -> None:
    assert [allowed_misses_count(count) for count in (0, 10, 49, 1_000)] == [0, 2, 5, 35]


@pytest.mark.usefixtures("recwarn")
def test_the_pooled_check_notices_a_miss_rate_of_10_percent() -> None:
    judged_count = sum(count for count, *_ in RECLAIM_VARIANTS) * 2 // 5  # The other seeds need no reclaim.
    check_miss_rate({seed: "started" if seed % 50 else "missed" for seed in range(judged_count)})
    with pytest.raises(AssertionError, match="missed 21 of 202"):
        check_miss_rate({seed: "started" if seed % 10 else "missed" for seed in range(judged_count)})
