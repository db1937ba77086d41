"""Test how tasks with gang roles compile, launch and end. Their errors are in tests/golden/document/roles_*.txt."""

import random
from collections.abc import Sequence
from typing import Any

import pytest
from msgspec.structs import replace

from ffd.api.submit.capability_warnings import capability_warnings
from ffd.api.submit.python_files import variables_of_users
from ffd.compiler import render_graph, summary
from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.core.commands import Retry
from ffd.core.effects import Launch
from ffd.core.packed_env import python_lock
from ffd.core.reports import LaunchFailed, ReplicaExited, ReplicaStarted
from ffd.core.roles import role_tasks
from ffd.core.spec import Resources, Task
from ffd.plugins.ports import Capabilities, Offer
from ffd.plugins.support import tenant_policy
from ffd.testing.builders import attempt, from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.shell_source import shell_source

T = attempt("t")
RESTART = "restart"
SILENT = {"t": Behaviour(start_ms=None, run_ms=10**9, stop_ms=10**9)}  # The tests send all reports themselves.
RL = """
params: {size: 2, lr: 0.5}
defaults: {run: unused, image: base, gang: {replicas: 8, topology: compact}, env: {A: default, B: default}}
tasks:
  data: {run: prepare, outputs: {rows: int}, gang: 1}
  t:
    env: {B: task, C: task, KEY: plain}
    resources: {cpus: 1, gpus: 1}
    outputs: {loss: float}
    artifacts: {model: {path: model.bin, store_on_failure: true}}
    metrics: {regex: '(?P<loss>.+)'}
    roles:
      server:
        replicas: ${{ params.size }}
        service: true
        ports: [http]
        ready: {port: http, path: /health}
        restart: ${{ params.size + 1 }}
        image: serve
        env: {C: 1.10}
        secrets: {KEY: api/key}
        resources: {gpus: 0}
        files: {rows.txt: "${{ tasks.data.outputs.rows }}"}
        command: [serve, "${{ params.lr }}"]
      trainer: {replicas: 2, launcher: torchrun, resources: {gpus: 2},
        call: "train:main", with: {lr: "${{ params.lr }}"}}
"""


def launches(text: str, **params: Any) -> list[Launch]:
    """Run a workflow whose services outlast the other roles, and return the launch requests that have gang roles."""

    def behave(attempt: Any, rank: int) -> Behaviour:
        role = cluster.launch_requests[attempt].for_rank(rank).role
        return Behaviour(run_ms=10**6 if role and role.is_service else 1000, outputs={"rows": 7})

    cluster = Cluster(nodes(4, gpu_count=8, cpu_millis=16_000), behave)
    cluster.send(submit(from_yaml(text), params))
    cluster.run()
    assert set(cluster.states().values()) == {"succeeded"}, cluster.lines()
    return [each for each in cluster.launch_requests.values() if each.roles]


def test_each_rank_gets_the_merged_and_evaluated_fields_of_its_role() -> None:
    (launch,) = launches(RL)
    assert launch.gang and (launch.gang.replicas, launch.gang.topology, launch.lead_rank) == (4, "compact", 2)
    server, trainer = launch.for_rank(1), launch.for_rank(2)
    assert server.role and (server.role.ranks, server.role.restart_count) == (range(2), 3)
    assert (server.argv, server.image, server.files) == (("serve", "0.5"), "serve", {"rows.txt": "7"})
    assert (server.env, server.secrets) == ({"A": "default", "B": "task", "C": "1.10"}, {"KEY": "api/key"})
    assert (server.resources, server.launcher) == (Resources(cpu_millis=1000, is_cpu_only=True), "none")
    assert server.staging and not (server.staging.stored or server.staging.stored_on_failure or server.staging.metrics)
    assert (trainer.function, trainer.with_, trainer.outputs) == ("train:main", {"lr": 0.5}, ("loss",))
    assert (trainer.image, trainer.files, trainer.secrets, trainer.env["KEY"]) == ("base", {}, {}, "plain")
    assert (trainer.resources, trainer.launcher) == (Resources(gpu_count=2, cpu_millis=1000), "torchrun")
    assert trainer.artifacts() == {"model": "model.bin"} and trainer.staging and trainer.staging.metrics


def test_summaries_count_the_resources_of_each_role() -> None:
    spec = from_yaml(RL)
    assert (summary(spec).gpus_count, summary(spec).largest_gang_gpus_count) == (4, 4)
    assert "2 server (service), 2 trainer (torchrun, 2×GPU each)" in render_graph(spec)


def test_the_items_of_a_fan_out_can_differ_in_each_role() -> None:
    text = """
tasks:
  t:
    foreach: [1, 3]
    resources: {cpus: "${{ item }}"}
    roles:
      server: {service: true, replicas: "${{ item }}", run: a}
      trainer: {resources: {gpus: "${{ item * 2 }}"}, run: "b ${{ item }}"}
"""
    for item, launch in zip((1, 3), sorted(launches(text), key=lambda each: each.attempt.item), strict=True):
        assert [(role.replicas, role.resources.gpu_count) for role in launch.roles] == [(item, 0), (1, item * 2)]
        assert [len(place.gpus) for place in launch.places] == [0] * item + [item * 2]
        assert {role.resources.cpu_millis for role in launch.roles} == {item * 1000} and launch.lead_rank == item


def test_an_invalid_value_of_an_item_names_the_role() -> None:
    cluster = Cluster(nodes(1))
    cluster.send(submit(from_yaml("tasks: {t: {foreach: [0], roles: {a: {run: x, replicas: '${{ item }}'}}}}")))
    assert cluster.of(ev.ItemEnded)[0].cause.message.startswith("roles.a.replicas: expected a whole number from 1")


def test_each_copy_of_a_sub_workflow_evaluates_all_roles_with_its_own_values() -> None:
    text = """
tasks:
  data: {run: a, outputs: {rows: int}}
  trial:
    foreach: [x, y]
    with: {name: "${{ item }}", rows: "${{ tasks.data.outputs.rows }}"}
    use:
      params: {name: none, rows: 0}
      tasks:
        first: {run: a, outputs: {rows: int}}
        t:
          roles:
            trainer: {run: a}
            server: {service: true, command: ["${{ params.name }}", "${{ params.rows + tasks.first.outputs.rows }}"]}
"""
    assert sorted(launch.for_rank(1).argv for launch in launches(text)) == [("x", "14"), ("y", "14")]


def test_roles_share_a_resolver_only_if_they_have_the_same_python_environment() -> None:
    spec = from_yaml("""
tasks:
  t:
    roles:
      a: {run: x}
      b: {run: x, python: {requirements: [numpy]}, env: {V: b}}
      c: {run: x, python: {requirements: [vllm]}, env: {V: c}}
      d: {run: x, python: {requirements: [numpy]}, env: {V: b}}
""")
    first, second, task = spec.tasks
    locks = [python_lock(each.env) for each in role_tasks(task)]
    assert locks[0] is None and locks[1] == locks[3] != locks[2] and task.is_staged
    assert [need.task for need in task.needs] == [first.name, second.name]
    assert [variables_of_users(each, spec.tasks, ["V"]) for each in (first, second)] == [{"V": "b"}, {"V": "c"}]


def test_submission_checks_and_runtime_defaults_cover_every_role() -> None:
    def adjust(task: Task, project: str) -> Resources:
        return replace(task.resources, memory_bytes=1 + task.resources.gpu_count)

    spec = from_yaml(RL.replace("    roles:", "    template: fast\n    roles:").replace("image: base, ", ""))
    capabilities = Capabilities(templates={"fast": Offer(tolerate=("spot",))}, adjust_resources=adjust)
    assert tenant_policy.requested_resources(spec).secrets == {"api/key"}
    warnings = [text.partition(":")[0] for text in capability_warnings(spec, capabilities)]
    assert warnings == ["`image` is ignored", "`secrets` is ignored"]
    task = tenant_policy.with_adjusted_resources(
        tenant_policy.with_templates(spec, capabilities), "p", capabilities
    ).tasks[1]
    requests = [role.resources for role in task.gang.roles]
    assert [(each.memory_bytes, each.tolerate) for each in requests] == [(1, ("spot",)), (3, ("spot",))]
    assert task.resources == requests[1]


@pytest.mark.parametrize(
    ("fields", "is_warned"), [("service: true", False), ("service: true, launcher: ray", True), ("ports: []", True)]
)
def test_independent_servers_may_share_a_gpu(fields: str, is_warned: bool) -> None:
    text = f"tasks: {{t: {{roles: {{a: {{run: x}}, b: {{run: x, replicas: 2, resources: {{gpus: 0.5}}, {fields}}}}}}}}}"
    warnings = compile_source(text.encode(), "w.yaml").warnings
    assert [each.path for each in warnings] == ["tasks.t.roles.b.resources.gpus"] * is_warned


@pytest.mark.parametrize(("words", "is_warned"), [("serve, --port", True), ("bash, -lc", False)])
def test_a_command_does_not_expand_the_variable_of_a_port(words: str, is_warned: bool) -> None:
    text = f"tasks: {{t: {{roles: {{a: {{ports: [p], command: [{words}, $FFD_PORT_p]}}}}}}}}"
    warnings = compile_source(text.encode(), "w.yaml").warnings
    assert [each.path for each in warnings] == ["tasks.t.roles.a.command"] * is_warned


def test_a_shell_reproduces_the_lead_role() -> None:
    cluster = Cluster(nodes(4, gpu_count=8, cpu_millis=16_000), {**SILENT, "data": Behaviour(outputs={"rows": 7})})
    cluster.send(submit(from_yaml(RL)))
    cluster.run(10_000)
    source = shell_source(cluster.state.workflows[1], "t", 0)
    assert (source.role, source.task.image, source.task.secrets) == ("trainer", "base", {})
    assert source.settings["source_program"]["launcher"] == "torchrun" and source.task.resources.gpu_count == 2


def test_copies_of_the_fields_of_a_task_count_against_the_size_limit() -> None:
    roles = ", ".join(f"r{index}: {{run: x}}" for index in range(8))
    tasks = ", ".join(f"t{index}: {{roles: {{{roles}}}}}" for index in range(300))
    compiled = compile_source(f"defaults: {{files: {{a: {'x' * 200_000}}}}}\ntasks: {{{tasks}}}".encode(), "w.yaml")
    assert "limit expanded_bytes" in compiled.faults[0].message


# ---------------------------------------------------------------------------------------------------------- completion

ROLES = "server: {service: true, replicas: 2, run: a}, trainer: {replicas: 2, run: b}, eval: {run: c}"
NAMES = ("server", "server", "trainer", "trainer", "eval")


def run(inputs: Sequence[Any], roles: str = ROLES) -> Cluster:
    cluster = Cluster(nodes(1), SILENT)
    cluster.send(submit(from_yaml(f"tasks: {{t: {{outputs: {{x: int}}, roles: {{{roles}}}}}}}")))
    for message in inputs:
        cluster.now_ms += 1000
        if message == RESTART:
            cluster.restart()
        else:
            cluster.send(message)
    return cluster


@pytest.mark.parametrize("seed", range(60))
def test_the_outcome_follows_the_rules_in_any_order_and_across_restarts(seed: int) -> None:
    rng = random.Random(seed)
    order = rng.sample(range(5), 5) if seed % 2 else [*rng.sample(range(2, 5), 3), 0, 1]
    ways = [{"exit_code": 1}, {"signal": 9, "kind": "oom"}, {"kind": "node-lost"}, None]
    inputs: list[Any] = [ReplicaStarted(T, rank) for rank in range(5) if rng.random() < 0.9]
    failed: list[int] = []
    for position, rank in enumerate(order):
        way = rng.choice(ways) if rng.random() < (0.8 if rank < 2 else 0.1) else {"exit_code": 0}
        inputs.append(LaunchFailed(T, rank, "launch", "no") if way is None else ReplicaExited(T, rank, **way))
        inputs += [RESTART] * (rng.random() < 0.3)
        has_succeeded = not failed and {2, 3, 4} <= set(order[:position])
        failed += [rank] if not has_succeeded and (rank < 2 or way != {"exit_code": 0}) else []
    cluster = run(inputs)
    (ended,) = cluster.of(ev.AttemptEnded)
    assert ended.outcome == ("failed" if failed else "succeeded")
    if failed:
        assert ended.cause.rank in failed and ended.cause.message.startswith(f"gang role {NAMES[ended.cause.rank]}: ")
    else:
        assert [each.cause.kind for each in cluster.of(ev.AttemptStopping)] == ["leader-done"]
        assert not cluster.of(ev.NodeFailed)


def test_a_service_that_quit_first_is_the_cause_even_if_it_is_reported_later() -> None:
    exits = [ReplicaExited(T, 2, exit_code=1, at_ms=20), ReplicaExited(T, 0, exit_code=0, at_ms=10, tail="bye")]
    cause = (
        run([*exits, *(ReplicaExited(T, rank, exit_code=0, at_ms=30) for rank in (1, 3, 4))])
        .of(ev.AttemptEnded)[0]
        .cause
    )
    assert (cause.rank, cause.tail) == (0, "bye")
    assert cause.message == "gang role server: the service exited with code 0 while the task still needed it"


@pytest.mark.parametrize("launcher", ["mpi", "ray"])
def test_a_role_with_a_head_succeeds_with_its_first_replica(launcher: str) -> None:
    roles = f"a: {{run: a}}, b: {{replicas: 2, launcher: {launcher}, run: b}}"
    head = ReplicaExited(T, 1, exit_code=0)
    assert not run([head], roles).of(ev.AttemptStopping)
    cluster = run([head, ReplicaExited(T, 0, exit_code=0), ReplicaExited(T, 2, signal=15)], roles)
    assert cluster.states()["t"] == "succeeded"


def test_only_the_lead_role_sets_outputs() -> None:
    cluster = run([ReplicaExited(T, rank, exit_code=0, outputs=(("x", str(rank)),)) for rank in (3, 2, 4, 0, 1)])
    (item,) = cluster.of(ev.AttemptEnded)
    assert [each.outputs for each in cluster.of(ev.OutputsSet) if each.outputs] == [{"x": 3}, {"x": 2}]
    assert "were ignored, because only trainer can set outputs" in item.warnings["roles.outputs"]


def test_the_log_of_a_stopped_service_is_not_taken_for_outputs() -> None:
    stopped = [ReplicaExited(T, rank, signal=15, outputs=(("level", "info"),)) for rank in (0, 1)]
    cluster = run([*(ReplicaExited(T, rank, exit_code=0) for rank in (2, 3, 4)), *stopped])
    assert cluster.states()["t"] == "succeeded" and "roles.outputs" not in cluster.of(ev.AttemptEnded)[0].warnings


# -------------------------------------------------------------------------------------------------------- manual retry


@pytest.mark.parametrize(
    "after",
    [
        "roles: {new: {run: a, replicas: '${{ item }}'}, other: {run: b}}",
        "roles: {old: {run: a}}",
        "run: a, gang: {replicas: '${{ item }}'}",
        "run: a",
    ],
)
def test_a_retry_can_replace_the_roles_of_items_with_their_own_requests(after: str) -> None:
    def document(fields: str) -> Any:
        return from_yaml(f"tasks: {{t: {{foreach: [1, 2], checkpoint: true, {fields}}}}}")

    cluster = Cluster(nodes(1), {"t[1]#1": Behaviour(exit_code=1, run_ms=2000)})
    cluster.send(submit(document("roles: {old: {run: a, replicas: '${{ item }}'}}")))
    cluster.run()
    cluster.send(Retry(workflow=1, mended=document(after), may_lose=True))
    cluster.restart()
    cluster.run()
    launch = cluster.launch_requests[attempt("t", 2, item=1)]
    assert [role.name for role in launch.roles] == [role.name for role in document(after).tasks[0].gang.roles]
    assert cluster.states()["t"] == "succeeded"
