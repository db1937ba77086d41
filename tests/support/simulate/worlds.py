"""Build simulated clusters and jobs."""

from typing import Any, get_args

from ffd.core import events as ev
from ffd.core.effects import Launch
from ffd.core.limits import Limits
from ffd.core.reports import InventoryReported
from ffd.core.spec import Spec
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.testing.builders import gpus, nodes, spec, task

S = 1_000  # ms


def lasts(launch: Launch, tag: Any) -> Behaviour:
    """Return a behavior whose duration comes from `tag`, which is a duration or a mapping of tasks to durations."""
    return Behaviour(duration_ms=tag[launch.attempt.task] if isinstance(tag, dict) else tag or S)


class EventLog:
    """A record of all events and their timestamps."""

    def __init__(self, world: World) -> None:
        self.entries: list[tuple[int, ev.AnyEvent]] = []
        self.world = world
        for kind in get_args(ev.AnyEvent):
            world.on(kind, self.record)

    def record(self, at_ms: int, event: ev.AnyEvent) -> None:
        self.entries.append((at_ms, event))

    def of(self, kind: type) -> list[tuple[int, Any]]:
        return [(at_ms, event) for at_ms, event in self.entries if isinstance(event, kind)]

    def starts(self) -> list[tuple[int, int]]:
        """Return the timestamp and workflow ID of each admission."""
        return [(at_ms, event.attempt.workflow) for at_ms, event in self.of(ev.ItemAdmitted)]

    def ends(self) -> list[tuple[int, int, str]]:
        return [(at_ms, event.workflow, event.state) for at_ms, event in self.of(ev.WorkflowEnded)]


def world_of(gpu_count: int = 8, count: int = 1, *, limits: Limits = UNBOUNDED) -> tuple[World, EventLog]:
    world = World(State(limits), lasts, check_every_count=1)
    world.send(InventoryReported(nodes(count, gpu_count=gpu_count, gpu_type="H100")))
    return world, EventLog(world)


def job(gpu_count: int = 1, replicas: int = 1, **fields: Any) -> Spec:
    return spec(task("a", resources=gpus(gpu_count), replicas=replicas, **fields))
