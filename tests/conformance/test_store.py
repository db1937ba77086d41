"""Run the conformance suite against every store, and compare the stores on random operations."""

import asyncio
import tempfile
from collections.abc import Callable
from pathlib import Path

import pytest
from hypothesis import HealthCheck, given, settings
from support import effort
from support.conformance.stores import postgres, sqlite

from ffd.plugins.ports import Store
from ffd.plugins.store.memory import MemoryDatabase, MemoryStore
from ffd.testing.conformance.store import CHECKS
from ffd.testing.conformance.store_random import Operation, answers, operations
from ffd.testing.conformance.store_setup import Check, Opener
from ffd.testing.postgres import programs

pytestmark = [pytest.mark.process, pytest.mark.safety]


def memory(directory: Path) -> Opener:
    database = MemoryDatabase()

    async def open_store() -> Store:
        return MemoryStore(database)

    return open_store


STORES = (memory, sqlite, postgres) if programs() else (memory, sqlite)


@pytest.mark.parametrize(
    "store", [memory, sqlite, pytest.param(postgres, marks=pytest.mark.postgres)], ids=lambda store: store.__name__
)
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(store: Callable[[Path], Opener], check: Check, tmp_path: Path) -> None:
    asyncio.run(check(store(tmp_path)))


@pytest.mark.server
@pytest.mark.hypothesis
def test_all_stores_return_the_same_results() -> None:
    examples = settings(
        max_examples=effort.amount(10, 12, 100), deadline=None, suppress_health_check=[HealthCheck.too_slow]
    )
    examples(given(operations())(compare_stores))()


def compare_stores(sequence: list[Operation]) -> None:
    results = []
    for store in STORES:
        with tempfile.TemporaryDirectory() as directory:
            results.append(asyncio.run(answers(store(Path(directory)), sequence)))
    assert all(result == results[0] for result in results[1:])
