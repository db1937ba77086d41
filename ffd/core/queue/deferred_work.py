"""What is still to do of large workflows. One step opens, queues and settles so much of them, then others have their
turn: one document stalls nobody.

    submit   a task of 100,000 items opens; the first of them enter the queue        `queue` has the others
    cancel   the verdict is decided and answered; the first 1,000 items are settled  `settle` says where to go on
    cache    it is looked up of which items a result is known, of the first ones     `recall` has the others
    retry    all is decided; the first items of what runs again are ready             `again` has the others
    end      the workflow leaves memory; the last of its objects are freed           `DeferredFrees` has the others

An index of State: filled by it and by the stages that ran out of `Work.room`, worked off by `finish.go_on`. All of it
follows from rows, so a crash between two portions loses nothing: loading finds it again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence
from typing import Any, Final

FREED_COUNT: Final = 20_000  # objects that are freed in one step, about 0.2 us each
FEW_COUNT: Final = 1_000  # objects of one list that are not worth to be put off


class DeferredWork:
    """Of one workflow. `again`: tasks that a retry opened again, and the item from which on what had not succeeded
    is to become ready. `judge`: waiting tasks for which all, or enough, of what they need is settled. `queue`: ready
    items that are not in the queue yet, by task. `recall`: ready items of tasks with `cache`, of which a result may be
    known: until that is looked up they are nowhere else. `settle`: it is doomed, and all before this (place of the
    task, item) is settled or being stopped."""

    __slots__ = ("again", "judge", "queue", "recall", "settle")

    def __init__(self) -> None:
        self.again: deque[tuple[str, int]] = deque()
        self.judge: deque[str] = deque()
        self.queue: deque[tuple[str, Sequence[int]]] = deque()
        self.recall: deque[tuple[str, Sequence[int]]] = deque()
        self.settle: tuple[int, int] | None = None

    def __bool__(self) -> bool:
        return bool(self.again or self.judge or self.queue or self.recall or self.settle is not None)

    def is_queued(self, name: str, number: int) -> bool:
        """Is this ready item in the queue already?"""
        return not any(name == task and number in numbers for task, numbers in (*self.queue, *self.recall))

    def recalled(self, name: str) -> frozenset[int]:
        """Items of this task of which it is still to be looked up whether a result is known."""
        return frozenset(number for task, numbers in self.recall if task == name for number in numbers)


class DeferredFrees:
    """Lists of what left memory. An object is freed with the last reference to it, and a million take a while."""

    __slots__ = ("_lists",)

    def __init__(self) -> None:
        self._lists: list[list[Any]] = []

    def __bool__(self) -> bool:
        return bool(self._lists)

    def add(self, objects: Sequence[Any]) -> None:
        """A list is emptied itself, so it must not be in use any more."""
        if len(objects) > FEW_COUNT:
            self._lists.append(objects if isinstance(objects, list) else list(objects))

    def free(self) -> None:
        """A portion of it."""
        left = FREED_COUNT
        while self._lists and left > 0:
            last = self._lists[-1]
            count = min(left, len(last))
            del last[len(last) - count :]
            left -= count
            if not last:
                self._lists.pop()
