"""Random mixes of gangs, many of them elastic, whose tenants lend each other GPUs: on the clock of `ffd simulate`.

    play(seed).faults: what was broken, in words. The same seed gives the same mix.

Preemption owes this to everybody (L7, L8): nobody is stopped twice for the same gang, unless that was stopped itself in
between, and every gang ends. Over many mixes the work that is lost is less than what those did for whom it was lost.
Called by tests, and by whoever looks into a seed: `python -m ffd.testing.mixes SEED...` tells its story.
"""

from __future__ import annotations

import sys
from collections import Counter
from random import Random

import msgspec

from ffd.core import events as ev
from ffd.core.commands import SetQuota
from ffd.core.model import AttemptId
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Timeouts
from ffd.core.state.apply import State
from ffd.plugins.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, Fed, World
from ffd.testing.builders import gpus, nodes, spec, submit, task

MINUTE_MS, HOUR_MS = 60_000, 3_600_000
NODE_GPUS = 8
STEPS_COUNT = 3_000  # two dozen gangs take some hundred
Item = tuple[int, str, int]  # workflow, task, item


class Mix(msgspec.Struct):
    """A cluster, what is guaranteed to whom, and what is submitted when. `most`: replicas that a tenant may have."""

    nodes_count: int
    policy: Policy
    quotas: list[SetQuota] = []
    most: dict[str, int] = {}
    fed: list[Fed] = []


def mix_of(seed: int) -> Mix:
    """Two or three tenants, up to 24 gangs of whole or half nodes, hours long."""
    draw = Random(seed)
    nodes_count = draw.choice((2, 3, 4, 8))
    mix = Mix(nodes_count, Policy(patience_ms=draw.choice((0, 10, 10)) * MINUTE_MS))
    tenants = draw.choice((("a", "b"), ("a", "b", "c"), ("a/x", "a/y", "b")))
    left = nodes_count
    for tenant in tenants:
        nominal = min(left, draw.choice((draw.randint(0, left), nodes_count // len(tenants))))
        borrow = draw.choice((None, None, None, 2))
        mix.most[tenant] = nodes_count
        if draw.random() < 0.9:
            left -= nominal
            bounds = {"nominal": nominal, "borrow_max": borrow}
            changes = {name: None if count is None else count * NODE_GPUS * 1_000 for name, count in bounds.items()}
            mix.quotas.append(SetQuota(tenant=tenant, changes={"gpus": changes}))
            mix.most[tenant] = nodes_count if borrow is None else min(nodes_count, nominal + borrow)
    if "a/x" in tenants and draw.random() < 0.8:
        bounds = {"nominal": draw.randint(0, nodes_count) * NODE_GPUS * 1_000, "borrow_max": None}
        mix.quotas.append(SetQuota(tenant="a", changes={"gpus": bounds}))
    at_ms = 0
    for number in range(draw.choice((2, 4, 12, 24))):
        at_ms += draw.choice((0, MINUTE_MS, 10 * MINUTE_MS, HOUR_MS))
        tenant, length_ms = draw.choice(tenants), draw.randint(1, 8) * HOUR_MS
        replicas = draw.randint(1, mix.most[tenant])
        least = draw.choice((0, 1, (replicas + 1) // 2)) if replicas > 1 else 0
        gang = Gang(replicas, min_replicas=least, wait_ms=draw.choice((0, 0, 30)) * MINUTE_MS if least else 0)
        known = Timeouts(run_ms=length_ms if draw.random() < 0.3 else 0)
        one = task("t", resources=gpus(draw.choice((8, 8, 8, 4))), gang=gang, timeouts=known)
        asked = submit(spec(one, name=f"g{number}"), project=tenant, priority=draw.choice((500, 500, 500, 800)))
        mix.fed.append((at_ms, asked, length_ms))
    return mix


class Played:
    """What came of a mix. `stopped`: how often an item was stopped for an attempt of another. In GPU milliseconds:
    `lost_ms`, the work of those that were stopped, and `gained_ms`, of those for whom they were."""

    def __init__(self, mix: Mix) -> None:
        self.mix = mix
        self.stopped: Counter[tuple[Item, AttemptId]] = Counter()
        self.lost_ms = 0
        self.story: list[str] = []
        self._worked_ms: dict[Item, int] = {}
        self._began: dict[AttemptId, tuple[int, int]] = {}
        world = World(State(UNBOUNDED, mix.policy), lambda order, tag: Behaviour(tag))
        self._state = world.state
        world.on(ev.ItemAdmitted, self._admitted)
        world.on(ev.AttemptStopping, self._stopping)
        world.on(ev.AttemptEnded, self._ended)
        inventory = nodes(mix.nodes_count, gpu_type="H100", gpu_count=NODE_GPUS)
        world.send(InventoryReported(inventory), *mix.quotas)
        world.feed(mix.fed)
        world.run(steps_count=STEPS_COUNT)

    @property
    def gained_ms(self) -> int:
        gainers = {_item(attempt) for _, attempt in self.stopped}
        return sum(self._worked_ms.get(item, 0) for item in gainers)

    @property
    def faults(self) -> list[str]:
        found = [
            f"L7 {victim} was stopped {count} times for {attempt.label()} of workflow {attempt.workflow}"
            for (victim, attempt), count in self.stopped.items()
            if count > 1
        ]
        waiting = len(self._state.workflows)
        return [*found, f"L8 {waiting} gangs do not end"] if waiting else found

    def _tell(self, at_ms: int, attempt: AttemptId, what: str) -> None:
        self.story.append(f"{at_ms / HOUR_MS:6.2f}h  {attempt.workflow}#{attempt.attempt} {what}")

    def _admitted(self, at_ms: int, event: ev.ItemAdmitted) -> None:
        self._began[event.attempt] = at_ms, sum(len(place.gpus) for place in event.places)
        self._tell(at_ms, event.attempt, f"starts with {len(event.places)} replicas")

    def _stopping(self, at_ms: int, event: ev.AttemptStopping) -> None:
        promise = next(one for one in self._state.reservations.values() if event.attempt in one.victims)
        _, workflow, _, order, number, _, tries = promise.entry
        gainer = AttemptId(workflow, self._state.workflows[workflow].dag.names[order], number, tries + 1)
        self.stopped[_item(event.attempt), gainer] += 1
        self._tell(at_ms, event.attempt, f"is stopped for {gainer.workflow}#{gainer.attempt}")

    def _ended(self, at_ms: int, event: ev.AttemptEnded) -> None:
        began_ms, gpus_count = self._began.pop(event.attempt)
        worked_ms = (at_ms - began_ms) * gpus_count
        if event.outcome == "succeeded":
            self._worked_ms[_item(event.attempt)] = worked_ms
            self._tell(at_ms, event.attempt, "is done")
        else:
            self.lost_ms += worked_ms


def _item(attempt: AttemptId) -> Item:
    return attempt.workflow, attempt.task, attempt.item


def play(seed: int) -> Played:
    """One mix, to its end."""
    return Played(mix_of(seed))


def _told(seed: int) -> list[str]:
    played = play(seed)
    mix = played.mix
    lines = [f"seed {seed}: {mix.nodes_count} nodes, patience {mix.policy.patience_ms // MINUTE_MS} min"]
    lines += [f"  quota of {one.tenant}: {one.changes['gpus']}" for one in mix.quotas]
    for number, (at_ms, asked, length_ms) in enumerate(mix.fed, 1):
        one = asked.spec.tasks[0]  # type: ignore[union-attr]
        lines.append(
            f"  {number}: {at_ms / HOUR_MS:.2f}h {asked.project}, priority {asked.priority}, "  # type: ignore[union-attr]
            f"{one.gang.min_replicas or one.gang.replicas} to {one.gang.replicas} x {one.resources.gpu_count} GPUs, "
            f"wait {one.gang.wait_ms // MINUTE_MS} min, {length_ms // HOUR_MS}h"
        )
    return [*lines, *played.story[:100], *played.faults]


if __name__ == "__main__":
    for given in sys.argv[1:]:
        print(*_told(int(given)), sep="\n")
