"""What happened before one looks: a day of the workload, simulated in a moment and stored as a daemon would have.

    submits of the day before ── only those that matter now ──► simulate.World ── each decision ──► store
                                                                      └── what still runs ──► the virtual cluster

The daemon then starts on this store, finds its rows and the running tasks, and goes on as after a restart. Of what
ended long ago nothing would be left to see, so it is not simulated. Called by `serve`.
"""

from __future__ import annotations

import math
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from ffd.core import events as ev
from ffd.core.commands import Cordon
from ffd.core.decision import Decision
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.demo.logs import Logs
from ffd.demo.work import HOUR_MS, Work
from ffd.plugins.ports import Batch, Lease, Store
from ffd.plugins.simulated_task import Behaviour
from ffd.settings import Settings
from ffd.simulate.engine import World

HOURS = 24  # of the past
RECENT_MS = 600_000  # what ended (in the workload's time) before this is left out
LONE_RECENT_MS = 2 * HOUR_MS  # the same of workflows of one task: these cost little
# What was submitted and what ended comes together, so that there are fewer steps. The longer ago, the more of it:
LEAST_STEP_MS, STEP_PART = 240_000, 4
OWNER, LEASE_MS = "the past of the demo", 60_000


class Living(msgspec.Struct, frozen=True):
    """An attempt that was started, and what it does from then on."""

    order: Launch
    behaviour: Behaviour
    began_at_ms: int

    def rest(self, now_ms: int) -> Behaviour:
        """What it will still do."""
        return replace(self.behaviour, duration_ms=max(1, self.began_at_ms + self.behaviour.duration_ms - now_ms))


class Past:
    """Simulates on `run`; `store` then writes it down."""

    def __init__(self, work: Work, nodes: tuple[Node, ...], settings: Settings, logs: Logs, now_ms: int) -> None:
        self._work = work
        self._logs = logs
        self._now_ms = now_ms
        self._launched: dict[AttemptId, Living] = {}
        self._decisions: list[tuple[int, Decision]] = []
        # nobody was preempted: they would have started again long ago, and to choose them takes as long as all the rest
        state = State(settings.limits, replace(settings.scheduling, preempt="off"))
        self._steps_ms = self._instants()
        self._world = World(
            state, self._behave, now_ms=self._steps_ms[0], keep=lambda *made: self._decisions.append(made)
        )
        self._world.on(ev.AttemptEnded, self._ended)
        submits = self._submits()
        first = next(submits)  # the day is read: now the tenants are known
        self._world.send(InventoryReported(nodes), *work.setup())
        self._world.send(Cordon(nodes=(nodes[len(nodes) // 3].name,), why="a fan is to be replaced", by="ops"))
        self._world.feed(submits)
        self._world.feed([first])

    def _submits(self) -> Iterator[tuple[int, Any, Any]]:
        """Of the day before, those of which something would still be seen."""
        for drawn in self._work.submits(-1, HOURS):
            recent_ms = (LONE_RECENT_MS if isinstance(drawn.tag, int) else RECENT_MS) / self._work.speed
            if drawn.at_ms + self._work.least_ms(drawn) >= -recent_ms:
                yield self._coarse(self._now_ms + drawn.at_ms), drawn.command, drawn.tag

    def _instants(self) -> list[int]:
        """When something happened, up to now."""
        instants, age_ms = [self._now_ms], 0.0
        while age_ms < HOURS * HOUR_MS:
            age_ms += max(LEAST_STEP_MS, age_ms / STEP_PART)
            instants.append(self._now_ms - round(age_ms / self._work.speed))
        return instants[::-1]

    def _coarse(self, at_ms: float) -> int:
        """The next of those instants; what is still to come is not moved."""
        return math.ceil(at_ms) if at_ms > self._now_ms else self._steps_ms[bisect_left(self._steps_ms, at_ms)]

    def _behave(self, order: Launch, tag: Any) -> Behaviour:
        found = self._work.behave_as(order, tag)
        now_ms = self._world.now_ms
        self._launched[order.attempt] = Living(order, found, now_ms)
        self._logs.began(order, found, now_ms)
        return replace(found, duration_ms=self._coarse(now_ms + found.duration_ms) - now_ms)

    def _ended(self, at_ms: int, event: ev.AttemptEnded) -> None:
        self._launched.pop(event.attempt, None)
        self._logs.ended(event.attempt, at_ms)

    def run(self) -> list[Living]:
        """Up to now. Returns what still runs."""
        world = self._world
        world.run(self._now_ms)
        self._work.tags.update(world.tags)
        return [self._launched[attempt] for attempt in world.living()]

    async def store(self, store: Store) -> None:
        """As the commits of a daemon that led until now."""
        lease = await store.hold(OWNER, "", LEASE_MS, 0)
        assert isinstance(lease, Lease)
        number = 0
        for at_ms, made in self._decisions:
            if made.events:
                number += 1
                await store.commit(Batch(lease.epoch, number, at_ms, made.events, made.rows, made.listings))
        self._decisions.clear()
        await store.release(lease)
