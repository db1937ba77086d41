"""Run the conformance suite against every store, and compare the stores on random operations."""

from __future__ import annotations

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from support.conformance.stores import NEEDS_POSTGRES, postgres, sqlite

from ffd.plugins._store.memory import MemoryDatabase, MemoryStore
from ffd.plugins.ports import Store
from ffd.testing._postgres import programs
from ffd.testing.conformance._store_random import Operation, answers, operations
from ffd.testing.conformance._store_setup import Check, Opener
from ffd.testing.conformance.store import CHECKS


def memory(directory: Path) -> Opener:
    database = MemoryDatabase()

    async def open_store() -> Store:
        return MemoryStore(database)

    return open_store


STORES = (memory, sqlite, postgres) if programs() else (memory, sqlite)


@pytest.mark.parametrize(
    "store", [memory, sqlite, pytest.param(postgres, marks=NEEDS_POSTGRES)], ids=lambda store: store.__name__
)
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(store: Callable[[Path], Opener], check: Check, tmp_path: Path) -> None:
    asyncio.run(check(store(tmp_path)))


@pytest.mark.hypothesis
@pytest.mark.parametrize("count", [12, pytest.param(200, marks=pytest.mark.slow)])
def test_all_stores_return_the_same_results(count: int) -> None:
    examples = settings(max_examples=count, deadline=None, suppress_health_check=[HealthCheck.too_slow])
    examples(given(operations())(compare_stores))()


def compare_stores(sequence: list[Operation]) -> None:
    results = []
    for store in STORES:
        with tempfile.TemporaryDirectory() as directory:
            results.append(asyncio.run(answers(store(Path(directory)), sequence)))
    assert all(result == results[0] for result in results[1:])
