"""Simulate the day before the demo starts, so that the cluster is already busy.

    previous day's submissions ──► simulate.World ── events and rows ──► store
                                         └── running attempts ──► virtual cluster

The daemon then loads this store and takes over the running attempts, as it would after a restart. Workflows that would
have finished long ago are skipped, because they would no longer be visible.
"""

import math
from bisect import bisect_left
from collections.abc import Iterator
from typing import Any

import msgspec
from msgspec.structs import replace

from ffd.cli.demo.logs import Logs
from ffd.cli.demo.work import HOUR_MS, Work
from ffd.core import events as ev
from ffd.core.commands import Cordon
from ffd.core.decision import Decision
from ffd.core.effects import Launch
from ffd.core.model import AttemptId, Node
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.host.config.settings import Settings
from ffd.plugins.ports import Batch, Lease, Store
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import World

HOURS = 24  # Length of the simulated history.
RECENT_MS = 600_000  # Skip workflows that finished longer ago than this, in workload time.
SINGLE_TASK_RECENT_MS = 2 * HOUR_MS  # The cutoff for single-task workflows, which are cheap to simulate.
# Submissions and exits are batched into steps to speed up the simulation. Older steps are longer: a step's length is
# its age divided by STEP_AGE_DIVISOR, but at least MIN_STEP_MS.
MIN_STEP_MS, STEP_AGE_DIVISOR = 240_000, 4
OWNER, LEASE_MS = "the past of the demo", 60_000


class RunningAttempt(msgspec.Struct, frozen=True):
    """A running attempt with its launch request (`launch`), simulated behavior and start time."""

    launch: Launch
    behaviour: Behaviour
    began_at_ms: int

    def remaining_behavior(self, now_ms: int) -> Behaviour:
        """Return the attempt's simulated duration and outcome, with the duration cut to the time left at `now_ms`."""
        return replace(self.behaviour, duration_ms=max(1, self.began_at_ms + self.behaviour.duration_ms - now_ms))


class History:
    """A simulation of the day before the demo starts. Call `run`, then `store` to save the result."""

    def __init__(self, work: Work, nodes: tuple[Node, ...], settings: Settings, logs: Logs, now_ms: int) -> None:
        self._work = work
        self._logs = logs
        self._now_ms = now_ms
        self._launched: dict[AttemptId, RunningAttempt] = {}
        self._decisions: list[tuple[int, Decision]] = []
        # Disable preemption. Selecting victims would double the simulation time, and they would have restarted by now
        # anyway.
        self.state = state = State(settings.limits, replace(settings.scheduling, preempt="off"))
        self._steps_ms = self._step_times()
        self._world = World(
            state, self._behave, now_ms=self._steps_ms[0], keep=lambda *entry: self._decisions.append(entry)
        )
        self._world.on(ev.AttemptEnded, self._on_attempt_ended)
        submissions = self._submissions()
        first = next(submissions)  # This loads the workload, which `work.setup` needs for the tenants.
        self._world.send(InventoryReported(nodes), *work.setup())
        self._world.send(Cordon(nodes=(nodes[len(nodes) // 3].name,), why="fan replacement", by="ops"))
        self._world.feed(submissions)
        self._world.feed([first])

    def _submissions(self) -> Iterator[tuple[int, Any, Any]]:
        """Yield the previous day's submissions whose workflows are still running or finished recently."""
        for submission in self._work.submits(-1, HOURS):
            recent_ms = (SINGLE_TASK_RECENT_MS if isinstance(submission.tag, int) else RECENT_MS) / self._work.speed
            if submission.at_ms + self._work.min_duration_ms(submission) >= -recent_ms:
                yield self._round_to_step(self._now_ms + submission.at_ms), submission.command, submission.tag

    def _step_times(self) -> list[int]:
        """Return the timestamps of the simulation steps in ascending order, ending at the current time."""
        timestamps, age_ms = [self._now_ms], 0.0
        while age_ms < HOURS * HOUR_MS:
            age_ms += max(MIN_STEP_MS, age_ms / STEP_AGE_DIVISOR)
            timestamps.append(self._now_ms - round(age_ms / self._work.speed))
        return timestamps[::-1]

    def _round_to_step(self, at_ms: float) -> int:
        """Round a timestamp up to the next simulation step, so that nearby events are processed in one batch.

        A timestamp after the end of the simulated history is only rounded up to a whole millisecond.
        """
        return math.ceil(at_ms) if at_ms > self._now_ms else self._steps_ms[bisect_left(self._steps_ms, at_ms)]

    def _behave(self, launch: Launch, tag: Any) -> Behaviour:
        behavior = self._work.behave_as(launch, tag)
        now_ms = self._world.now_ms
        self._launched[launch.attempt] = RunningAttempt(launch, behavior, now_ms)
        self._logs.began(launch, behavior, now_ms)
        return replace(behavior, duration_ms=self._round_to_step(now_ms + behavior.duration_ms) - now_ms)

    def _on_attempt_ended(self, at_ms: int, event: ev.AttemptEnded) -> None:
        self._launched.pop(event.attempt, None)
        self._logs.ended(event.attempt, at_ms)

    def run(self) -> list[RunningAttempt]:
        """Simulate up to the current time and return the attempts that are still running."""
        world = self._world
        world.run(self._now_ms)
        self._work.tags.update(world.tags)
        return [self._launched[attempt] for attempt in world.running_attempts()]

    async def store(self, store: Store) -> None:
        """Write the simulated history to `store`, so that the daemon loads it as it would after a restart."""
        lease = await store.hold(OWNER, "", LEASE_MS, 0)
        assert isinstance(lease, Lease)
        number = 0
        for at_ms, decision in self._decisions:
            if decision.events:
                number += 1
                await store.commit(Batch(lease.epoch, number, at_ms, decision.events, decision.rows, decision.listings))
        self._decisions.clear()
        await store.release(lease)
