"""What tasks say that is never stored: signs of life, progress, barriers. Lost with the daemon, and told again.

Kept per live attempt, dropped when it is settled or its workflow leaves memory; so bounded by what is live. Filled and
read by the engine. Never here: whether an attempt is the live one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Any

from ffd.core.model import AttemptId
from ffd.errors import FfdError, Refusal, copy_of
from ffd.protocol.shapes import BarrierState

NO_EXITS: Mapping[int, int] = {}
PROGRESS_COUNT = 100  # names a replica may tell progress of, kept together


class Barrier:
    """Who arrived, and the others that wait. `broken`: not all will come."""

    __slots__ = ("_over", "arrived", "broken", "replicas")

    def __init__(self, replicas: int) -> None:
        self.replicas = replicas
        self.arrived: dict[int, None] = {}
        self.broken: FfdError | None = None
        self._over = asyncio.Event()

    @property
    def is_passed(self) -> bool:
        return len(self.arrived) >= self.replicas

    def arrive(self, rank: int) -> bool:
        """True the first time."""
        is_new = rank not in self.arrived
        self.arrived[rank] = None
        if self.is_passed:
            self._over.set()
        return is_new

    def end(self, rank: int, exit_code: int) -> None:
        """Who ended in success keeps nobody waiting: it may have passed before this daemon began."""
        if exit_code == 0:
            self.arrive(rank)
        elif rank not in self.arrived:
            self.break_up(Refusal(f"replica {rank} has ended and can no longer arrive at the barrier", code="conflict"))

    def break_up(self, reason: FfdError) -> None:
        if not self.is_passed:
            self.broken = reason
            self._over.set()

    async def passed(self) -> BarrierState:
        """Wait until all are there. Raises the reason when that cannot be any more."""
        await self._over.wait()
        if self.broken is not None:
            raise copy_of(self.broken)
        return BarrierState(len(self.arrived), self.replicas, self.is_passed)


class AttemptLiveness:
    """Of one attempt."""

    __slots__ = ("active_at_ms", "barriers", "exit_codes", "progress", "resumed")

    def __init__(self) -> None:
        self.active_at_ms = 0
        self.progress: dict[int, dict[str, Any]] = {}  # by rank, the latest
        self.barriers: dict[str, Barrier] = {}
        self.exit_codes: dict[int, int] = {}  # by rank, of those that have ended
        self.resumed: tuple[int, dict[str, Any] | None] = (0, None)  # the latest restart and its checkpoint


class Ephemeral:
    """Of one reign. `barriers_count`: kept of one attempt (`limits.barriers_count`)."""

    def __init__(self, barriers_count: int) -> None:
        self._barriers_count = barriers_count
        self._workflows: dict[int, dict[AttemptId, AttemptLiveness]] = {}

    def __len__(self) -> int:
        return sum(len(attempts) for attempts in self._workflows.values())

    def _of(self, attempt: AttemptId) -> AttemptLiveness:
        attempts = self._workflows.setdefault(attempt.workflow, {})
        found = attempts.get(attempt)
        if found is None:
            found = attempts[attempt] = AttemptLiveness()
        return found

    def alive(self, attempt: AttemptId, at_ms: int) -> None:
        self._of(attempt).active_at_ms = at_ms

    def progressed(self, attempt: AttemptId, rank: int, values: dict[str, Any], at_ms: int) -> None:
        signs = self._of(attempt)
        signs.active_at_ms = at_ms
        merged = {**signs.progress.get(rank, {}), **values}
        signs.progress[rank] = merged if len(merged) <= PROGRESS_COUNT else values

    def active_at_ms(self, attempt: AttemptId) -> int:
        """The last sign of life; 0 = none."""
        found = self._workflows.get(attempt.workflow, {}).get(attempt)
        return found.active_at_ms if found else 0

    def progress(self, workflow: int) -> dict[AttemptId, dict[str, Any]]:
        """What each live attempt of a workflow told last: its lowest rank speaks for the gang."""
        attempts = self._workflows.get(workflow, {})
        return {attempt: signs.progress[min(signs.progress)] for attempt, signs in attempts.items() if signs.progress}

    def metrics(self, attempt: AttemptId) -> dict[str, Any]:
        """What one live attempt told last, as in `progress`; {} = nothing."""
        signs = self._workflows.get(attempt.workflow, {}).get(attempt)
        return signs.progress[min(signs.progress)] if signs is not None and signs.progress else {}

    def arrive(
        self, attempt: AttemptId, rank: int, name: str, replicas: int, exited: Mapping[int, int] = NO_EXITS
    ) -> tuple[Barrier, bool]:
        """Rank `rank` is at the barrier `name` (idempotent); True the first time. Refusal (limit): too many. `exited`:
        replicas that are known to have ended, with their exit codes."""
        signs = self._of(attempt)
        barriers = signs.barriers
        found = barriers.get(name)
        if found is None:
            if len(barriers) >= self._barriers_count:
                _make_room(barriers)
            found = barriers[name] = Barrier(replicas)
            for other, exit_code in {**exited, **signs.exit_codes}.items():
                found.end(other, exit_code)
        return found, found.arrive(rank)

    def end_replica(self, attempt: AttemptId, rank: int, exit_code: int) -> None:
        """Nobody need wait for it at a barrier, or nobody need wait at all."""
        signs = self._workflows.get(attempt.workflow, {}).get(attempt)
        if signs is not None:
            signs.exit_codes[rank] = exit_code
            for barrier in signs.barriers.values():
                barrier.end(rank, exit_code)

    def agree(self, attempt: AttemptId, restart: int, saved: dict[str, Any] | None) -> dict[str, Any] | None:
        """From what the processes of this restart resume: from what was `saved` when the first of them asked. The
        quickest may have saved again when the slowest asks."""
        signs = self._of(attempt)
        latest, checkpoint = signs.resumed
        if restart > latest:
            signs.resumed = (restart, saved)
            return saved
        return checkpoint

    def settle(self, attempt: AttemptId) -> None:
        """The attempt is over."""
        attempts = self._workflows.get(attempt.workflow, {})
        signs = attempts.pop(attempt, None)
        if signs is not None:
            _break_up(signs, Refusal(f"{attempt.label()} is no longer the current attempt", code="superseded"))
            if not attempts:
                del self._workflows[attempt.workflow]

    def forget(self, workflow: int) -> None:
        for attempt in list(self._workflows.get(workflow, ())):
            self.settle(attempt)

    def close(self, reason: FfdError) -> None:
        """The reign is over: who waits at a barrier arrives again at the next one's."""
        for attempts in self._workflows.values():
            for signs in attempts.values():
                _break_up(signs, reason)


def _break_up(signs: AttemptLiveness, reason: FfdError) -> None:
    for barrier in signs.barriers.values():
        barrier.break_up(reason)


def _make_room(barriers: dict[str, Barrier]) -> None:
    """Drop the oldest barrier that everybody passed."""
    for name, barrier in barriers.items():
        if barrier.is_passed:
            del barriers[name]
            return
    raise Refusal(
        f"{len(barriers)} barriers of this attempt are waited at, more are not kept",
        code="limit",
        field="limits.barriers_count",
        hint="use fewer names",
    )
