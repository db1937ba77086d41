"""Baseline programs that do the minimum work required of a durable workflow engine.

Each baseline commits every state transition to SQLite (WAL, synchronous=FULL) before acting on it.
"""

import os
import sqlite3
import time
from pathlib import Path

# The states that each task passes through.
TRANSITIONS = ("ready", "admitted", "launching", "running", "succeeded")


class Journal:
    """A SQLite table that durably stores the state of each task."""

    def __init__(self, directory: Path) -> None:
        self.db = sqlite3.connect(directory / "baseline.db", isolation_level=None)
        self.db.execute("pragma journal_mode=wal")
        self.db.execute("pragma synchronous=full")
        self.db.execute("create table task (id integer primary key, state text)")

    def commit(self, states: list[tuple[int, str]]) -> None:
        self.db.execute("begin immediate")
        self.db.executemany("insert or replace into task values (?, ?)", states)
        self.db.execute("commit")

    def close(self) -> None:
        self.db.close()


def spawn_true() -> int:
    return os.posix_spawn("/bin/true", ["/bin/true"], {})


def chain_per_s(directory: Path, count: int) -> float:
    """Run processes in sequence, with five commits for each, and return the tasks per second."""
    journal = Journal(directory)
    start = time.perf_counter()
    for task in range(count):
        for state in TRANSITIONS[:3]:
            journal.commit([(task, state)])
        pid = spawn_true()
        journal.commit([(task, TRANSITIONS[3])])
        os.waitpid(pid, 0)
        journal.commit([(task, TRANSITIONS[4])])
    elapsed = time.perf_counter() - start
    journal.close()
    return count / elapsed


def fanout_per_s(directory: Path, count: int, concurrency: int) -> float:
    """Run `concurrency` processes at a time and return the tasks per second.

    One commit records both a process's exit and the next launch, before the next process starts.
    """
    journal = Journal(directory)
    running: dict[int, int] = {}
    start = time.perf_counter()
    journal.commit([(task, "launching") for task in range(concurrency)])
    for task in range(concurrency):
        running[spawn_true()] = task
    next_task = concurrency
    while running:
        pid, _ = os.waitpid(-1, 0)
        changes = [(running.pop(pid), "succeeded")]
        if next_task < count:
            changes.append((next_task, "launching"))
        journal.commit(changes)
        if next_task < count:
            running[spawn_true()] = next_task
            next_task += 1
    elapsed = time.perf_counter() - start
    journal.close()
    return count / elapsed


def transitions_per_s(directory: Path, count: int, batch_count: int) -> float:
    """Return the number of state transitions per second that SQLite can commit in batches of `batch_count`."""
    journal = Journal(directory)
    start = time.perf_counter()
    for first in range(0, count, batch_count):
        journal.commit([(task, "succeeded") for task in range(first, min(count, first + batch_count))])
    elapsed = time.perf_counter() - start
    journal.close()
    return count / elapsed
