"""Test `resources` and `gang.replicas` that differ between items and attempts.

The rule: an item is scheduled, charged and launched exactly like a plain task that has the item's values.
"""

import json
from random import Random

import pytest
from msgspec.structs import replace
from support import effort

from ffd.compiler import compile_document
from ffd.compiler.params import Given
from ffd.core import events as ev
from ffd.core.commands import Resume, Retry, SetPriority, SetQuota, Suspend
from ffd.core.limits import Limits
from ffd.core.reports import InventoryReported
from ffd.plugins.ports import Capabilities
from ffd.plugins.support.tenant_policy import with_adjusted_resources
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

GIB = 1 << 30
OOM = Behaviour(kind="oom", exit_code=137)


def machines(count=2, gpu_count=8):
    return nodes(count, gpu_count=gpu_count, gpu_type="H100", memory_bytes=256 * GIB, cpu_millis=64_000, slot_count=99)


def workflow(tasks, **fields):
    return from_yaml(json.dumps({"fail_fast": False, "tasks": tasks, **fields}))


def run(spec, script=None, params=None):
    cluster = Cluster(machines(), script)
    cluster.send(submit(spec, params))
    cluster.run()
    return cluster


def launched(cluster, name="t"):
    return [launch for attempt, launch in sorted(cluster.launch_requests.items()) if attempt.task == name]


def failures(cluster):
    return {event.attempt.item: event.cause.message for event in cluster.of(ev.ItemEnded) if event.state == "failed"}


@effort.each_seed(range(12), fresh=300)
def test_each_attempt_gets_the_request_of_a_plain_task_with_its_values(seed):
    """`Cluster` checks capacity, quotas and replay after every step, through restarts and preemptions."""
    random = Random(seed)
    items = [
        {"gpus": random.choice([0, 1, 2, 8, 0.5]), "n": random.choice([1, 2])} for _ in range(random.randint(1, 9))
    ]
    ooms = [random.choice([0, 0, 1, 2]) for _ in items]
    gang = random.choice([{}, {"min": 1, "wait": "1s"}])
    shared = {"run": "a", "retry": {"max": 3, "backoff": "10ms"}, "cache": random.random() < 0.3}
    resources = {"gpus": "${{ item.gpus }}", "memory": "${{ 8 * (1 + run.oom_count) }}Gi", "cpus": 2}
    task = {**shared, "foreach": items, "resources": resources, "gang": {"replicas": "${{ item.n }}", **gang}}
    task |= random.choice([{}, {"max_parallel": 2}])
    ended = {}

    def behave(attempt, rank):
        earlier = (e for e in cluster.of(ev.AttemptEnded) if (e.attempt.workflow, e.attempt.item) == (1, attempt.item))
        count = ended[attempt] = sum(e.cause is not None and e.cause.kind == "oom" for e in earlier)
        is_oom = attempt.workflow == 1 and count < ooms[attempt.item]
        return OOM if is_oom else Behaviour(run_ms=random.choice([100, 5_000]))

    cluster = Cluster(machines(), behave, limits=Limits(portion_count=random.choice([1, 3, 1_000])))
    cluster.send(SetQuota(tenant="default", changes={"gpus": {"limit": 16_000}}), submit(workflow({"t": task})))
    urgent = submit(workflow({"u": {"run": "a", "resources": {"gpus": 8}}}, priority=900))
    actions = [cluster.restart, lambda: cluster.send(urgent), lambda: cluster.send(SetPriority(workflow=1, priority=9))]
    actions.append(lambda: (cluster.send(Suspend(workflow=1)), cluster.send(Resume(workflow=1))))
    for _ in range(6):
        cluster.at(random.randrange(6_000), random.choice(actions))
    cluster.run()
    assert cluster.states()[""] == "succeeded" and launched(cluster)
    for launch in launched(cluster):
        item, count = items[launch.attempt.item], ended[launch.attempt]
        plain = {"gpus": item["gpus"], "memory": f"{8 * (1 + count)}Gi", "cpus": 2}
        (expected,) = workflow({"t": {**shared, "resources": plain, "gang": {"replicas": item["n"], **gang}}}).tasks
        assert (launch.resources, launch.gang) == (expected.resources, expected.gang)
        assert len(launch.places) == item["n"] or gang


def test_an_invalid_value_fails_only_its_item():
    values = [1, "many", -1, 65, [1], None, True, 2]
    cluster = run(workflow({"t": {"run": "a", "foreach": values, "resources": {"gpus": "${{ item }}"}}}))
    assert [launch.resources.gpu_count for launch in launched(cluster)] == [1, 2]
    assert list(failures(cluster)) == [1, 2, 3, 4, 5, 6]
    assert all(message.startswith("resources.gpus: expected") for message in failures(cluster).values())


def test_a_task_has_at_most_64_different_requests():
    task = {"run": "a", "foreach": [*range(1, 66), 1], "resources": {"memory": "${{ item }}Gi"}}
    ((item, message),) = failures(run(workflow({"t": task}))).items()
    assert item == 64 and "64 different resource requests" in message


def test_an_item_that_can_never_run_does_not_hold_a_max_parallel_slot():
    task = {"run": "a", "matrix": {"g": [16, 16, 1, 2]}, "max_parallel": 1, "resources": {"gpus": "${{ matrix.g }}"}}
    cluster = run(workflow({"t": task}))
    assert [launch.attempt.item for launch in launched(cluster)] == [2, 3]
    cluster.restart()
    cluster.send(InventoryReported(machines(gpu_count=16)))
    assert len(launched(cluster)) == 3  # both would fit, but the limit applies again
    cluster.run()
    assert cluster.states()[""] == "succeeded"


@pytest.mark.parametrize("is_nested", [False, True])
def test_a_request_can_come_from_an_upstream_output(is_nested):
    size = "${{ tasks.plan.outputs.n }}"
    inner = {"params": {"n": 1}, "tasks": {"t": {"run": "a", "gang": "${{ params.n }}"}}}
    tasks = {"m": {"use": inner, "with": {"n": size}}} if is_nested else {"t": {"run": "a", "gang": size}}
    spec = workflow({"plan": {"run": "a", "outputs": {"n": "int"}}, **tasks})
    cluster = run(spec, {"plan": Behaviour(outputs={"n": "3"})})
    assert len(launched(cluster, "m__t" if is_nested else "t")[0].places) == 3


def test_the_cache_tells_gang_sizes_apart_but_not_memory():
    cluster = Cluster(machines())
    for size, memory in ((1, 1), (2, 1), (2, 4)):
        resources = {"memory": f"${{{{ {memory} + run.oom_count }}}}Gi"}
        task = {"run": "a", "cache": True, "gang": f"${{{{ {size} + run.oom_count }}}}", "resources": resources}
        cluster.send(submit(workflow({"t": task})))
        cluster.run()
    assert [launch.attempt.workflow for launch in launched(cluster)] == [1, 2]


def test_a_retry_with_more_memory_keeps_the_successful_items():
    def sweep(memory):
        return workflow({"t": {"run": "a", "foreach": [1, 2], "resources": {"memory": memory}}})

    cluster = run(sweep("${{ item }}Gi"), {"t[1]#1": OOM, "t[1]#2": OOM})
    for memory in ("${{ 10 * item }}Gi", "30Gi"):
        cluster.send(Retry(workflow=1, mended=sweep(memory)))
        cluster.run()
    assert [launch.resources.memory_bytes // GIB for launch in launched(cluster)] == [1, 2, 20, 30]


def test_the_defaults_of_the_runtime_follow_the_number_of_gpus():
    def adjust(task, project):
        return replace(task.resources, cpu_millis=1_000 * task.resources.gpu_count)

    spec = workflow({"t": {"run": "a", "foreach": [0, 4], "resources": {"gpus": "${{ item }}", "gpu_type": "H100"}}})
    cluster = run(with_adjusted_resources(spec, "default", Capabilities(adjust_resources=adjust)))
    requests = [(launch.resources.cpu_millis, launch.resources.gpu_types) for launch in launched(cluster)]
    assert requests == [(0, ()), (4_000, ("H100",))]


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"gang": "${{ matrix.s }}"}, "`replicas` needs a value of the type int, but this is string"),
        ({"resources": {"gpus": "${{ matrix.s == 'a' }}"}}, "but this is bool"),
        ({"resources": {"gpus": "${{ matrix.x }}"}}, "unknown matrix key"),
        ({"resources": {"rdma": "${{ matrix.s }}"}}, "evaluated at submit time"),
        ({"resources": {"memory": "${{ params.p }}"}}, "contains `${{`"),
        ({"env": {"A": "${{ run.oom_count }}"}}, "only available in `resources` and `gang`"),
    ],
)
def test_mistakes_are_found_at_submission(fields, message):
    document = {"params": {"p": "1Gi"}, "tasks": {"t": {"run": "a", "matrix": {"s": ["a"]}, **fields}}}
    (fault,) = compile_document(document, given=Given({"p": "${{ matrix.s }}"})).faults
    assert message in fault.message


def test_a_default_that_needs_retries_is_warned_about():
    defaults = {"resources": {"memory": "${{ 1 + run.oom_count }}Gi"}}
    compiled = compile_document({"defaults": defaults, "tasks": {"t": {"run": "a"}}})
    assert compiled.spec and "is not retried" in compiled.warnings[0].message


def test_only_an_explicit_zero_hides_the_gpus() -> None:
    tasks = {
        "omitted": {"run": "x", "resources": {"cpus": 1}},
        "zero": {"run": "x", "resources": {"gpus": 0}},
        "t": {"run": "x", "foreach": [0, 1], "resources": {"gpus": "${{ item }}"}},
    }
    cluster = run(workflow(tasks))
    hidden = {name: [launch.resources.is_cpu_only for launch in launched(cluster, name)] for name in tasks}
    assert hidden == {"omitted": [False], "zero": [True], "t": [True, False]}


def test_explicit_zero_gpus_keeps_the_cache_key() -> None:
    cluster = run(workflow({"t": {"run": "x", "cache": True}}))
    cluster.send(submit(workflow({"t": {"run": "x", "cache": True, "resources": {"gpus": 0}}})))
    cluster.run()
    assert (len(cluster.of(ev.ItemEnded)), len(launched(cluster))) == (2, 1)
