"""Tests that retries avoid bad hardware, and that only bad hardware is quarantined."""

import random
from collections.abc import Callable
from typing import Any

import pytest
from support import effort

from ffd.core import events as ev
from ffd.core.commands import Uncordon
from ffd.core.model import AttemptId, Node, Place
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Retry
from ffd.testing.builders import from_yaml, gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.cluster import gpu_pages, node_detail
from ffd.views.why import explain

ECC = "CUDA error: uncorrectable ECC error encountered"
TEN_GPUS = (Node("n0", "H100", 4), Node("n1", "H100", 2), Node("n2", "H100", 2), Node("n3", "H100", 2))
HOUR_MS = 3_600_000


def sweep(count: int, retry: int = 2, resources: str = "{gpus: 1}") -> Any:
    fields = f"foreach: {list(range(count))}, resources: {resources}, retry: {retry}, run: x"
    return submit(from_yaml(f"fail_fast: false\ntasks:\n  t: {{{fields}}}"))


def cluster(
    inventory: tuple[Node, ...], is_bad: Callable[[Place], bool], failure: Behaviour, run_ms: int = 30_000, **more: Any
) -> Cluster:
    """Build a cluster on which every replica fails on bad hardware and succeeds elsewhere."""

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return failure if is_bad(world.launch_requests[attempt].places[rank]) else Behaviour(run_ms=run_ms)

    world = Cluster(inventory, behave, now_ms=1_000, **more)
    return world


def is_gpu_3(place: Place) -> bool:
    return 3 in place.gpus


def quarantines(world: Cluster) -> set[tuple[str, tuple[int, ...]]]:
    return {(event.node, event.gpus) for event in world.of(ev.NodeQuarantined)}


@pytest.mark.parametrize("tail", [ECC, "Segmentation fault"])
def test_sweep_succeeds_with_one_bad_gpu_in_ten(tail: str) -> None:
    world = cluster(TEN_GPUS, is_gpu_3, Behaviour(run_ms=10, exit_code=1, tail=tail))
    world.send(sweep(40))
    world.run(70_000)
    world.restart()
    assert node_detail(world.state, "n0").node.why.startswith("GPU 3 quarantined after failures of 3 items")
    assert gpu_pages(world.state)[0].quarantined_count == 1
    world.run()
    assert [event.state for event in world.of(ev.ItemEnded)] == ["succeeded"] * 40
    assert quarantines(world) == {("n0", (3,))}
    assert world.state.capacity.withheld == {}, "the quarantine has ended"


@pytest.mark.parametrize(
    "failure", [Behaviour(exit_code=1), Behaviour(exit_code=1, tail=ECC), Behaviour(refuse="launch")]
)
@pytest.mark.parametrize("count", [1, 14])
def test_program_that_fails_everywhere_quarantines_nothing(failure: Behaviour, count: int) -> None:
    world = cluster(TEN_GPUS, lambda place: True, failure, is_checked=count == 1)
    world.send(sweep(count))
    world.run(HOUR_MS // 2)
    assert world.states()[""] == "failed"
    assert quarantines(world) == set()


def test_retry_prefers_another_node_and_then_another_gpu() -> None:
    world = cluster(nodes(2, gpu_count=2), lambda place: True, Behaviour(exit_code=1))
    world.send(sweep(1, retry=4))
    world.run()
    places = [event.places[0] for event in world.of(ev.ItemAdmitted)]
    assert places[0].node != places[1].node
    assert len(places) == 5 and len(set(places[:4])) == 4


def test_node_that_refuses_pods_is_quarantined_once_they_succeed_elsewhere() -> None:
    world = cluster(nodes(3, slot_count=1), lambda place: place.node == "n1", Behaviour(refuse="launch"))
    world.send(sweep(8, resources="{}"))
    world.run(20_000)
    assert quarantines(world) == set()
    world.run()
    assert world.states()[""] == "succeeded"
    assert quarantines(world) == {("n1", ())}


def test_whole_node_is_quarantined_if_it_assigns_its_own_gpus() -> None:
    inventory = nodes(3, gpu_count=2, assigns_gpus=True)
    world = cluster(inventory, lambda place: place == Place("n1", (1,)), Behaviour(run_ms=10, exit_code=1, tail=ECC))
    world.send(sweep(12))
    world.run()
    assert world.states()[""] == "succeeded"
    assert quarantines(world) == {("n1", ())}


def test_retry_waits_for_other_hardware_only_for_the_quarantine_window() -> None:
    world = cluster(nodes(1, gpu_count=2), lambda place: place.gpus == (1,), Behaviour(exit_code=1), 100 * HOUR_MS)
    world.send(sweep(9))
    world.run(HOUR_MS - 60_000)
    assert not world.of(ev.ItemEnded)
    world.restart()
    world.run(HOUR_MS // 2)
    assert len(world.of(ev.ItemEnded)) == 8


def test_gpu_on_probation_is_quarantined_twice_as_long_or_cleared() -> None:
    is_broken = True
    world = cluster(TEN_GPUS, lambda place: is_broken and is_gpu_3(place), Behaviour(exit_code=1, tail=ECC), 300_000)
    world.send(sweep(80))
    world.run(700_000)
    assert [event.why.rpartition(" ")[2] for event in world.of(ev.NodeQuarantined)] == ["10m", "20m"]
    is_broken = False
    world.run()
    assert [event.gpus for event in world.of(ev.NodeProven)] == [(3,)]


def test_gpu_stays_quarantined_when_its_node_rejoins_until_it_is_uncordoned() -> None:
    world = cluster(TEN_GPUS, is_gpu_3, Behaviour(exit_code=1, tail=ECC))
    world.send(sweep(14))
    world.run(100_000)
    world.send(InventoryReported(TEN_GPUS[1:]), InventoryReported(TEN_GPUS))
    assert world.state.capacity.nodes["n0"].gpus == [0, 1, 2]
    world.send(Uncordon(nodes=("n0",)))
    assert world.state.capacity.nodes["n0"].gpus == [0, 1, 2, 3]


@pytest.mark.parametrize(
    ("resources", "patterns", "kind"),
    [("{gpus: 1}", ("ecc ERROR",), "gpu-error"), ("{gpus: 1}", ("",), "error"), ("{}", ("ECC",), "error")],
)
def test_log_pattern_marks_a_failed_gpu_task(resources: str, patterns: tuple[str, ...], kind: str) -> None:
    failure = Behaviour(exit_code=1, tail=f"{ECC}\nbye")
    world = cluster(TEN_GPUS, lambda place: True, failure, policy=Policy(gpu_error_patterns=patterns))
    world.send(sweep(1, resources=resources))
    world.run(1_500)
    assert world.of(ev.AttemptEnded)[0].cause.kind == kind


@effort.each_seed(range(8), fresh=200)
def test_only_nodes_with_bad_gpus_are_quarantined_and_never_above_the_limit(seed: int) -> None:
    rng = random.Random(seed)
    inventory = nodes(rng.randint(2, 4), gpu_count=rng.choice([2, 4]))
    every = [(node.name, gpu) for node in inventory for gpu in range(node.gpu_count)]
    bad = set(rng.sample(every, rng.randint(1, len(every) - 1)))
    failure = Behaviour(run_ms=rng.choice([10, 5_000]), exit_code=1, tail=rng.choice([ECC, ""]))
    world = cluster(inventory, lambda place: any((place.node, gpu) in bad for gpu in place.gpus), failure)
    world.send(sweep(20, retry=3, resources=f"{{gpus: {rng.choice([0.5, 1, 1, 2])}}}"))
    while world.state.workflows:
        world.run(rng.choice([10_000, 300_000]))
        capacity = world.state.capacity
        closed = [
            (name, gpu) for name, gpu in every if name in capacity.closed or gpu in capacity.withheld.get(name, ())
        ]
        assert len(closed) * 2 <= len(every)
        if rng.random() < 0.2:
            world.restart()
    for node, indices in quarantines(world):
        assert any(name == node and (not indices or gpu in indices) for name, gpu in bad)


def test_task_that_retries_only_errors_is_retried_after_a_gpu_error_in_its_log() -> None:
    world = cluster(TEN_GPUS, lambda place: not world.of(ev.AttemptEnded), Behaviour(exit_code=1, tail=ECC))
    world.send(submit(spec(task("t", resources=gpus(1), retry=Retry(max_count=1, causes=("error",))))))
    world.run()
    assert [event.outcome for event in world.of(ev.AttemptEnded)] == ["failed", "succeeded"]


@pytest.mark.parametrize(("resources", "avoided"), [("{gpus: 1}", "GPU 1 of n2"), ("{gpus: 2}", "n2")])
def test_why_names_the_hardware_that_a_retry_avoids(resources: str, avoided: str) -> None:
    world = cluster(nodes(2, gpu_count=2), lambda place: place.node == "n2" and 1 in place.gpus, Behaviour(exit_code=1))
    world.send(sweep(9, resources=resources))
    world.run(20_000)
    page = explain(world.state, 1, "t", -1, world.now_ms)
    assert f"this retry avoids {avoided}, where several items failed in a row" in page.headline
    assert not [check for check in page.checks if "too early" in check.detail]


# ------------------------------------------------------------------------------------------------ sweeps without retry


def run_trials(count: int, fails: Callable[[int, Place], bool], seed: int = 0) -> Cluster:
    """Run trials of about an hour on eight GPUs, without retries. `fails` gets a trial's number and its place."""
    rng = random.Random(seed)
    durations = [round(HOUR_MS * rng.uniform(0.8, 1.2)) for _ in range(count)]

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        if fails(attempt.item, world.launch_requests[attempt].places[rank]):
            return Behaviour(run_ms=5_000, exit_code=1)
        return Behaviour(run_ms=durations[attempt.item])

    world = Cluster(nodes(1, gpu_count=8), behave, now_ms=1_000, is_checked=count < 50)
    world.send(sweep(count, retry=0))
    world.run()
    return world


@pytest.mark.parametrize("bad_trials", [(), (30, 55), (1,)])
def test_sweep_without_retry_reruns_the_victims_of_a_broken_gpu(bad_trials: tuple[int, ...]) -> None:
    world = run_trials(100, lambda trial, place: is_gpu_3(place) or trial in bad_trials)
    failed = [event.attempt.item for event in world.of(ev.AttemptEnded) if event.outcome == "failed"]
    assert len(failed) == len(set(failed)) <= 15
    succeeded = {event.attempt.item for event in world.of(ev.AttemptEnded) if event.outcome == "succeeded"}
    assert succeeded == set(range(100)) - set(bad_trials)
    assert quarantines(world) == {("n1", (3,))}
    assert world.of(ev.ItemsRequeued)[0].quarantined == "GPU 3 of n1"
    assert not world.of(ev.DoubtRaised)


def test_victim_does_not_return_to_its_gpu_on_probation_while_other_trials_run() -> None:
    world = cluster(nodes(1, gpu_count=4), is_gpu_3, Behaviour(run_ms=5_000, exit_code=1), run_ms=48 * HOUR_MS)
    world.send(sweep(9, retry=0))
    world.run(HOUR_MS)
    world.restart()
    world.run(40 * HOUR_MS)
    failed = [event.attempt.item for event in world.of(ev.AttemptEnded)]
    assert failed == list(range(3, 9))
    world.run()
    assert world.states()[""] == "succeeded"


def test_victims_that_may_not_run_again_get_a_doubt() -> None:
    world = cluster(nodes(1, gpu_count=4), is_gpu_3, Behaviour(exit_code=1))
    task = "foreach: range(12), resources: {gpus: 1}, retry: {max: 0, causes: [oom]}, run: x"
    world.send(submit(from_yaml(f"tasks: {{t: {{{task}}}}}")))
    world.run()
    assert len(world.of(ev.AttemptEnded)) == 12
    doubt = world.of(ev.DoubtRaised)[0].doubt
    assert doubt.text.startswith("failed on GPU 3 of n1 while") and doubt.text.endswith(".1/t`")


@effort.each_seed([*range(6), 51833770], fresh=100)
def test_bad_parameters_keep_at_most_one_gpu_out_of_service_and_not_for_long(seed: int) -> None:
    rng = random.Random(seed)
    first = rng.randrange(20)
    bad = rng.choice([range(first, first + 20), rng.sample(range(40), rng.randint(4, 40))])
    world = run_trials(40, lambda trial, place: trial in bad, seed)
    assert {event.attempt.item for event in world.of(ev.AttemptEnded) if event.outcome == "failed"} == set(bad)
    assert len(quarantines(world)) <= 1
    assert len(world.of(ev.NodeQuarantined)) <= 5
    assert max(event.attempt.attempt for event in world.of(ev.AttemptEnded)) <= 3


def run_late_failures(fails: Callable[[int, Place], bool], failure_ms: int) -> Cluster:
    """Run 24 trials of ten seconds on four GPUs, without retries. A failure takes `failure_ms`."""

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        if fails(attempt.item, world.launch_requests[attempt].places[rank]):
            return Behaviour(run_ms=failure_ms, exit_code=1)
        return Behaviour(run_ms=10_000)

    world = Cluster(nodes(1, gpu_count=4), behave, now_ms=1_000)
    world.send(sweep(24, retry=0))
    world.run()
    return world


@pytest.mark.parametrize("failure_ms", [3_000, 6_000, 10_000, 15_000])
def test_gpu_is_named_after_at_most_four_failures_however_late_they_come(failure_ms: int) -> None:
    world = run_late_failures(lambda trial, place: is_gpu_3(place), failure_ms)
    assert [event.outcome for event in world.of(ev.AttemptEnded)].count("failed") <= 4
    assert quarantines(world) == {("n1", (3,))}
    assert world.states()[""] == "succeeded"


def test_late_failures_in_a_row_blame_no_gpu_if_the_sweep_has_failed_elsewhere() -> None:
    world = run_late_failures(lambda trial, place: trial in (0, 1) or (trial > 8 and is_gpu_3(place)), 9_000)
    assert [event.outcome for event in world.of(ev.AttemptEnded)].count("failed") >= 2 + 4
    assert quarantines(world) == set()


def test_sweep_that_fails_everywhere_blames_no_gpu() -> None:
    world = run_trials(40, lambda trial, place: True)
    assert not world.of(ev.NodeQuarantined)
    assert not world.of(ev.DoubtRaised)


def test_why_says_how_to_get_back_a_gpu_that_bad_parameters_put_in_quarantine() -> None:
    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        return Behaviour(run_ms=1_000, exit_code=1) if attempt.item >= 3 else Behaviour(run_ms=30_000)

    world = Cluster(nodes(1, gpu_count=4), behave, now_ms=1_000)
    world.send(sweep(6, retry=0))
    world.run(60_000)
    world.send(submit(spec(task("whole", resources=gpus(4)))))
    answer = explain(world.state, 2, "whole", -1, world.now_ms).answer
    assert answer is not None
    advice = answer.actions[-1]
    assert advice.startswith("the quarantine of GPU 3 ends in 9m")
    assert advice.endswith("ffd nodes uncordon n1")

    world.send(Uncordon(nodes=("n1",)))
    assert world.of(ev.ItemAdmitted)[-1].attempt.task == "whole"
