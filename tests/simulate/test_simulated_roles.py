"""Gangs with roles in `ffd simulate`, in the fit check of `ffd explain`, and in `ffd describe --document`."""

import json

import msgspec
import pytest

from ffd.cli.authoring import fit_check
from ffd.core import events as ev
from ffd.core.pages import NodePage
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.display.document import readable
from ffd.simulate.engine import UNBOUNDED, World
from ffd.simulate.estimate import Estimates
from ffd.simulate.jsonl import read_jsonl
from ffd.simulate.record import Recorder
from ffd.testing.builders import from_yaml, nodes, submit

RL = """
tasks:
  rl:
    env: {VIRTUAL_DURATION: 1h}
    artifacts: {model: {path: model.bin}}
    roles:
      rollout: {replicas: 3, service: true, resources: {gpus: 1}, env: {ROLLOUT}, run: serve}
      trainer: {resources: {gpus: 4, disk: 1Gi}, run: train}
      judge: {resources: {cpus: 2}, env: {VIRTUAL_DURATION: 2h}, run: judge}
"""
HOUR_MS = 3_600_000


def cluster() -> InventoryReported:
    return InventoryReported(nodes(1, gpu_count=8, gpu_type="H100", cpu_millis=8_000, disk_bytes=1 << 40))


@pytest.mark.parametrize(
    ("rollout", "state", "hours"), [("", "succeeded", 2), ("VIRTUAL_EXIT: '1', VIRTUAL_DURATION: 30m", "failed", 0.5)]
)
def test_a_gang_holds_the_gpus_of_all_roles_until_it_ends(rollout: str, state: str, hours: float) -> None:
    ends, gangs = [], []
    estimates = Estimates(State(UNBOUNDED))
    world = World(estimates.state, lambda launch, _: estimates.behave(launch, world.now_ms), check_every_count=1)
    world.on(ev.WorkflowEnded, lambda at_ms, event: ends.append((at_ms / HOUR_MS, event.state)))
    Recorder(world, lambda gang, *_: gangs.append(gang.amount))
    document = from_yaml(RL.replace("ROLLOUT", rollout))
    world.send(cluster(), submit(document), submit(document))
    world.run()
    assert ends == [(hours, state), (2 * hours, state)] and gangs == [7_000, 7_000]


def test_a_trace_can_have_roles_without_programs() -> None:
    roles = {"server": {"service": True, "resources": {"gpus": 1}}, "trainer": {"resources": {"gpus": 4}}}
    tasks = {"rl": {"duration_s": 60, "roles": roles}, "bad": {"needs": ["rl"], "exit_code": 3, "roles": roles}}
    workload = read_jsonl([json.dumps({"at_s": 0, "tasks": tasks})], "trace")
    world, ends = World(State(UNBOUNDED), workload.behave, check_every_count=1), []
    world.on(ev.AttemptEnded, lambda at_ms, event: ends.append((at_ms, event.cause and event.cause.message)))
    world.send(cluster())
    world.feed(workload.feed())
    world.run()
    assert ends == [(60_000, None), (60_000, "gang role trainer: exit code 3")]


def test_the_fit_check_adds_up_the_roles() -> None:
    def verdict(gpu_count: int) -> str:
        free = (1_000,) * gpu_count
        node = NodePage(name="n", gpu_count=gpu_count, gpu_free_millis=free, cpu_millis=8_000, slot_count=9)
        return fit_check.verdict(from_yaml(RL.replace("ROLLOUT", "")), [node])

    assert verdict(7) == "yes, now" and verdict(6).startswith("never")


def test_the_document_shows_each_program_once() -> None:
    (task,) = readable(msgspec.to_builtins(from_yaml(RL.replace("ROLLOUT", ""))))["tasks"]
    assert task.keys() == {"name", "artifacts", "roles"}
    assert {name: role["script"] for name, role in task["roles"].items()} == {
        "rollout": "serve",
        "trainer": "train",
        "judge": "judge",
    }
    assert task["roles"]["trainer"]["env"] == {"VIRTUAL_DURATION": "1h"}
