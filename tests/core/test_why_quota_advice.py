"""The `ffd quota set` command that `ffd why` prints for a multi-node gang does start that gang."""

import shlex
from random import Random

import pytest
from support import effort
from support.core.busy_cluster import FOREVER, HOUR, MINUTE, SECOND, Busy

from ffd.core import events as ev
from ffd.core.commands import SetQuota, SetTenant, TenantSet
from ffd.core.invariants import check
from ffd.core.model import AttemptId, Node
from ffd.core.policy import Policy
from ffd.core.quota.parsing import quota_changes
from ffd.core.reports import Poke, ReplicaExited
from ffd.core.resources import parse_amount
from ffd.core.spec import Gang, Retry, Timeouts
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.explain.quota_advice import UNLESS_OVERTAKEN
from ffd.views.why import explain

GANG = 1  # the first workflow
PROJECTS = ("lab/llm", "lab/vision", "lab", "others", "others", "others", "etl/daily")
WORLDS_PER_SEED = 30


def advice(world: Cluster, workflow: int = GANG) -> str:
    actions = explain(world.state, workflow, "t", 0, world.now_ms).answer.actions
    return next((action for action in actions if "ffd quota set" in action), "")


def set_quota(world: Cluster, arguments: str) -> None:
    tenant, *words = shlex.split(arguments)
    pairs = [word.split("=") for word in words]
    changes = quota_changes(pairs, lambda resource, field, value: parse_amount(resource, value))
    (answer,) = world.send(SetQuota(tenant=tenant.strip("/"), changes=changes))
    assert isinstance(answer, TenantSet), answer


def follow(world: Cluster, text: str) -> None:
    for command in text.partition(": ")[2].split(" && "):
        set_quota(world, command.removeprefix("ffd quota set "))
        world.run(SECOND)
    world.run(2 * MINUTE)


def displaced(*quotas: str, **policy: object) -> Busy:
    """Return six nodes that other jobs have filled after a gang of four crashed."""
    world = Busy(6, recovery_ms=0, **policy)
    world.train(4, "lab/llm")
    world.start(project="lab/llm")
    world.fill(5)
    for arguments in quotas:
        set_quota(world, arguments)
    world.crash(GANG)
    world.run(HOUR)
    assert world.item(GANG).state == "ready"
    return world


@pytest.mark.parametrize(
    ("quotas", "command"),
    [
        ((), "lab/llm gpus.nominal=40"),
        (("others gpus.nominal=8",), "lab/llm gpus.nominal=40"),
        (("lab/llm gpus=16 pods=2",), "lab/llm gpus.nominal=40 pods.nominal=5"),
        (("lab/llm gpus/H100=8",), "lab/llm gpus/H100.nominal=40 gpus.nominal=40"),
        (("lab gpus.nominal=8",), "lab/llm gpus.nominal=40 && ffd quota set lab gpus.nominal=40"),
    ],
)
def test_the_quota_covers_the_gang_beside_the_other_work_of_its_project(quotas: tuple[str, ...], command: str) -> None:
    world = displaced(*quotas)
    text = advice(world)
    assert (
        text == f"ask an operator for a quota, with which it would preempt 4 gangs and start: ffd quota set {command}"
    )
    follow(world, text)
    assert (world.item(GANG).state, len(world.preempted())) == ("running", 4)


def test_the_gang_starts_although_its_project_has_other_pending_work() -> None:
    world = Busy(6, recovery_ms=0)
    world.train(4)
    world.fill(6)
    world.crash(GANG)
    world.run(HOUR)
    world.start(project="llm")
    follow(world, advice(world))
    assert world.item(GANG).state == "running"


def test_no_advice_if_pending_work_of_its_project_would_stop_the_gang_again() -> None:
    world = displaced()
    world.start(2, "lab/llm", priority=700)
    assert not advice(world)


def test_an_optimistic_forecast_does_not_hide_the_advice() -> None:
    world = Busy(2, recovery_ms=0)
    world.train(2)
    for workflow in (2, 3):
        world.state.duration_estimates.learn(f"others/job{workflow}", "t", 5 * MINUTE)
    world.fill(2)
    world.crash(GANG)
    world.run(MINUTE)
    assert world.why(GANG).answer.when == "It should start in 4m."
    follow(world, advice(world))
    world.run(world.policy.patience_ms)
    assert world.item(GANG).state == "running"


def test_no_advice_if_timeouts_soon_free_the_nodes() -> None:
    world = Busy(2, recovery_ms=0)
    world.train(2)
    world.fill(2, timeouts=Timeouts(run_ms=5 * MINUTE))
    world.crash(GANG)
    world.run(MINUTE)
    assert world.item(GANG).state == "ready" and not advice(world)


def test_no_advice_if_the_other_jobs_are_protected() -> None:
    assert not advice(displaced(preempt="off"))
    assert not advice(displaced(min_runtime_ms=24 * HOUR))
    world = displaced()
    set_quota(world, "others gpus.nominal=16")
    assert not advice(world)


def test_no_advice_for_a_gang_that_has_never_run() -> None:
    world = Busy(2)
    world.fill(2)
    assert not advice(world, world.train(2))


def test_no_advice_for_a_gang_on_one_node() -> None:
    world = Busy(1)
    world.train(2, gpu_count=4)
    world.fill(1)
    world.crash(GANG)
    world.run(HOUR)
    assert world.item(GANG).state == "ready" and not advice(world)


def random_world(seed: int) -> Cluster:
    """Return a cluster whose first gang has failed. No job ever ends, so only preemption can free a node."""
    rng = Random(seed)
    models = ["H100"] * rng.randint(4, 6) + ["A100"] * rng.choice([0, 0, 4])
    inventory = tuple(Node(f"n{k}", model, 8, cpu_millis=64_000) for k, model in enumerate(models))
    policy = Policy(
        recovery_ms=rng.choice([0, 0, 6 * HOUR]),
        preempt=rng.choice(["all", "reclaim"]),
        starvation_ms=rng.choice([5 * MINUTE, 6 * HOUR]),
        overtakes_count=rng.choice([1, 16]),
    )
    world = Cluster(
        inventory, lambda *_: Behaviour(run_ms=FOREVER, stop_ms=5 * SECOND), policy=policy, is_checked=False
    )
    if rng.random() < 0.2:
        world.send(SetTenant(tenant="lab/llm", user_fair_share=True))

    def start(project: str, gang: Gang, gpu_count: int) -> None:
        request = gpus(gpu_count, *rng.choice([(), ("H100",)]), cpu_millis=rng.choice([0, 1_500]))
        job = task("t", resources=request, gang=gang, retry=Retry(max_count=9), preemptible=rng.random() < 0.9)
        world.send(submit(spec(job), project=project, priority=rng.choice([500, 500, 700]), by=rng.choice("uv")))
        world.run(SECOND)

    start("lab/llm", rng.choice([Gang(2), Gang(3), Gang(4), Gang(4, min_replicas=2)]), 8)
    for _ in range(rng.randint(6, 16)):
        start(rng.choice(PROJECTS), Gang(rng.choice([1, 1, 1, 2])), rng.choice([4, 8, 8]))
    for tenant in rng.choices((*PROJECTS, "lab/llm", "lab", "/"), k=rng.randint(0, 4)):
        resource = rng.choice(["gpus", "gpus", "gpus/H100", "gpus/A100", "cpus"])
        limits = f"{resource}.borrow={rng.choice(['any', 'any', 0, 8])} {resource}.lend={rng.choice(['all', 0])}"
        set_quota(world, f"{tenant} {resource}.nominal={rng.choice([4, 8, 16, 32])} {limits}")
    world.run(MINUTE)

    item = world.state.workflows[GANG].tasks["t"].items[0]
    if item.live and rng.random() < 0.4:
        world.lose(item.live.places[0].node)
    elif item.live:
        attempt = AttemptId(GANG, "t", 0, item.number)
        world._end(attempt, 0, ReplicaExited(attempt, 0, 1))
    world.run(20 * MINUTE)
    world.send(Poke())  # Only a step grants the starvation holds that have fallen due.
    world.run(MINUTE)
    return world


@effort.each_seed(range(2), fresh=3)
def test_following_the_advice_starts_the_gang(seed: int) -> None:
    advised_count = 0
    for number in range(seed * WORLDS_PER_SEED, (seed + 1) * WORLDS_PER_SEED):
        world = random_world(number)
        if (text := advice(world)) and UNLESS_OVERTAKEN not in text:
            advised_count += 1
            follow(world, text)
            assert world.state.workflows[GANG].tasks["t"].items[0].state == "running", (number, text)
    assert advised_count


def test_the_advice_also_covers_a_starving_gang_of_the_project() -> None:
    world = random_world(2618342702)
    assert world.state.ready_queue.holds
    follow(world, advice(world))
    assert world.state.workflows[GANG].tasks["t"].items[0].state == "running"


@pytest.mark.parametrize("seed", [488916958, 1000194, 1001058])
def test_no_promise_for_two_commands_between_which_other_work_starts(seed: int) -> None:
    world = random_world(seed)
    assert world.state.workflows[GANG].tasks["t"].items[0].state == "ready"
    assert not advice(world) or UNLESS_OVERTAKEN in advice(world)


def test_advice_in_two_commands_also_covers_other_pending_work() -> None:
    world = displaced("lab gpus.nominal=8")
    world.start(project="lab/llm")
    text = advice(world)
    assert text.endswith(
        f"{UNLESS_OVERTAKEN}: ffd quota set lab/llm gpus.nominal=48 && ffd quota set lab gpus.nominal=48"
    )
    follow(world, text)
    assert world.item(GANG).state == "running"


@effort.each_seed(range(1), fresh=3)
def test_asking_changes_no_tenant_and_no_later_decision(seed: int) -> None:
    def outcome(world: Cluster) -> object:
        tenants = [(each.row, each.declared, each.has_quota) for each in world.state.tenancy.nodes.values()]
        world.send(SetTenant(tenant="others", weight_millis=2_000))
        world.lose("n1")
        world.run(HOUR)
        return tenants, world.of(ev.ItemAdmitted), world.of(ev.AttemptStopping)

    for number in range(seed * 10, (seed + 1) * 10):
        asked = random_world(number)
        assert advice(asked) == advice(asked)
        assert not check(asked.state)
        assert outcome(asked) == outcome(random_world(number)), number
