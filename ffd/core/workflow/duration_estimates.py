"""How long tasks take, as far as is known: by what they declare, and by what was learnt from attempts before.

    timeout.run   expected                                          at most
    none          the mean of earlier attempts; 0 = nobody knows    the same: nobody promised anything
    24h           the part of it that earlier attempts needed       24h: then it is stopped

Of a time-out the part is learnt, not a mean, because jobs of one name may differ and say so: whoever declares 1h for
one and 10h for the next, and needs all of both, is believed.

An index of State, kept in rows: each name keeps its count and a mean that forgets slowly. Bounded: the name that was
learnt first makes room. Never here: deciding anything; a forecast only ever moves who may go ahead of whom.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, Literal

from ffd.core.model import Learnt
from ffd.core.spec import Task

LEARN_FROM_MS: Final = 1_000  # shorter attempts teach nothing that matters, and would cost a row each
SLOW_COUNT: Final = 10  # samples after which a new one counts for a tenth
WHOLE: Final = 1_000_000_000  # all of a time-out
OF_TIMEOUT: Final = "%"  # ends the names of those of which such a part is learnt
MOVED_PART: Final = 4  # a mean that moved by a quarter is news

UNKNOWN: Final[dict[str, Learnt]] = {}
NO_PLANS: Final[dict[str, int]] = {}


def name_of(task: str, declared_ms: int) -> str:
    """Under which name it is learnt how long such a task takes."""
    return task + OF_TIMEOUT if declared_ms else task


def length_ms(declared_ms: int, mean: int) -> int:
    """How long such a task takes, by the mean that was learnt (0 = none was); 0 = nobody knows."""
    return max(1, declared_ms * mean // WHOLE) if declared_ms and mean else declared_ms or mean


class Forecast:
    """What was learnt by series (`project/workflow name`) and task; its names are `project/workflow name/task`. Slots
    name the rows. `_plans`: the means by which the queue is sorted; they follow in larger steps."""

    __slots__ = ("_bound_count", "_found", "_plans", "_slots", "next_sequence")

    def __init__(self, bound_count: int) -> None:
        self._bound_count = bound_count
        self._slots: dict[int, tuple[str, str]] = {}  # -> series, task
        self._found: dict[str, dict[str, Learnt]] = {}
        self._plans: dict[str, dict[str, int]] = {}
        self.next_sequence = 0

    def copied(self) -> Forecast:
        """What is known now; whatever is learnt later changes only the original."""
        found = Forecast(self._bound_count)
        for learnt in self:
            found.keep(learnt)
        return found

    def observe(self, series: str, task: Task, ran_ms: int) -> tuple[int, Learnt] | None:
        """One more attempt succeeded. Returns the slot and what its row holds now; None when it teaches nothing."""
        declared_ms = task.timeouts.run_ms
        if ran_ms < LEARN_FROM_MS and (not declared_ms or self.duration_ms(series, task) < LEARN_FROM_MS):
            return None
        sample = max(1, ran_ms * WHOLE // declared_ms) if declared_ms else ran_ms
        return self.learn(series, name_of(task.name, declared_ms), sample)

    def learn(self, series: str, task: str, sample: int) -> tuple[int, Learnt]:
        """The same under its name: milliseconds, or a part of the time-out."""
        known = self.learnt(series, task)
        if known is None:
            learnt = (self.next_sequence, f"{series}/{task}", 1, sample)
            return self._take(series, task, learnt), learnt
        sequence, name, count, mean = known
        count += 1
        learnt = (sequence, name, count, mean + (sample - mean) // min(count, SLOW_COUNT))
        self._found[series][task] = learnt
        return sequence % self._bound_count, learnt

    def keep(self, learnt: Learnt) -> None:
        """Take in a row as stored; the name that had its slot is forgotten."""
        _sequence, name, _count, _mean = learnt
        series, _, task = name.rpartition("/")
        self._take(series, task, learnt)
        self.is_news(series, task)  # nothing waits yet that was sorted otherwise

    def _take(self, series: str, task: str, learnt: Learnt) -> int:
        sequence = learnt[0]
        slot = sequence % self._bound_count
        old = self._slots.get(slot)
        if old is not None:
            self._forget(*old, slot)
        self._slots[slot] = (series, task)
        self._found.setdefault(series, {})[task] = learnt
        self.next_sequence = max(self.next_sequence, sequence + 1)
        return slot

    def _forget(self, series: str, task: str, slot: int) -> None:
        """Unless it has another slot by now (rows may be of a time when there were more)."""
        known = self.learnt(series, task)
        if known is not None and known[0] % self._bound_count == slot:
            for known_of in (self._found, self._plans):
                tasks = known_of.get(series, {})
                tasks.pop(task, None)
                if not tasks:
                    known_of.pop(series, None)

    def of(self, series: str) -> dict[str, Learnt]:
        """What is learnt of its tasks. Read-only."""
        return self._found.get(series, UNKNOWN)

    def learnt(self, series: str, task: str) -> Learnt | None:
        return self.of(series).get(task)

    def duration_ms(self, series: str, task: Task) -> int:
        """How long an attempt of this task takes, about; 0 = nobody knows."""
        declared_ms = task.timeouts.run_ms
        found = self.learnt(series, name_of(task.name, declared_ms))
        if found is None:
            return length_ms(declared_ms, 0)
        _sequence, _name, _count, mean = found
        return length_ms(declared_ms, mean)

    def basis(self, series: str, task: Task) -> Literal["", "declared", "learnt"]:
        """Where that comes from; "" = nobody knows."""
        declared_ms = task.timeouts.run_ms
        if self.learnt(series, name_of(task.name, declared_ms)) is not None:
            return "learnt"
        return "declared" if declared_ms else ""

    # ------------------------------------------------------------------------------------------------ for the queue

    def plans(self, series: str) -> dict[str, int]:
        """The means by which what waits of a series is sorted, by the names of `name_of`. Read-only."""
        return self._plans.get(series, NO_PLANS)

    def is_news(self, series: str, name: str) -> bool:
        """Did what was learnt under this name move so far that the queue should be sorted by it? It is, from now on."""
        _sequence, _name, _count, mean = self._found[series][name]
        unlearnt = WHOLE if name.endswith(OF_TIMEOUT) else 0
        plan = self.plans(series).get(name, unlearnt)
        if abs(mean - plan) * MOVED_PART <= plan:
            return False
        self._plans.setdefault(series, {})[name] = mean
        return True

    def __iter__(self) -> Iterator[Learnt]:
        """All that is learnt."""
        for tasks in self._found.values():
            yield from tasks.values()
