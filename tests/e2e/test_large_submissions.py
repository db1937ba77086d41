"""Test with real stores that large submissions never cost the daemon its leadership."""

import json
from collections.abc import Iterator
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon

from ffd.client import Client
from ffd.errors import Refusal
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.slow, pytest.mark.safety]

POSTGRES = '[daemon]\nstore = "postgres"\n[postgres]\ndsn = "{dsn}"\n[local]\nallow_shared_store = true\n'


def document(name: str, tasks_count: int) -> bytes:
    """Build a small workflow file that expands to 100 KB per task. Its tasks wait for approval, so none runs."""
    defaults = {"approve": ["user:x"], "files": {"vocab.txt": "x" * 100_000}}
    tasks = {f"t{index}": {"run": "true"} for index in range(tasks_count)}
    return json.dumps({"name": name, "defaults": defaults, "tasks": tasks}).encode()


@pytest.fixture(params=["sqlite", pytest.param("postgres", marks=pytest.mark.postgres)])
def daemon(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[RealDaemon]:
    config = tmp_path / "ffd.toml"
    config.write_text(POSTGRES.format(dsn=new_database("large")) if request.param == "postgres" else "")
    daemon = RealDaemon(tmp_path / "state", "--config", str(config))
    anyio.run(daemon.start)
    yield daemon
    assert daemon.stop() == 0
    assert not [line for line in daemon.lines if "stepp" in line]


def submit_all(daemon: RealDaemon, sources: list[bytes]) -> list[str]:
    """Submit the files in one batch. Return the handle or the first validation error of each."""

    async def submit() -> list[str]:
        async with await Client.connect(daemon.address, timeout_ms=300_000) as client:
            epoch = (await client.status()).epoch
            results = await client.submit_many(sources)
            assert (await client.status()).epoch == epoch
        return [result.faults[0].message if isinstance(result, Refusal) else result.handle for result in results]

    return anyio.run(submit)


@pytest.mark.ci_cases(1)
def test_oversized_submission_is_rejected_alone(daemon: RealDaemon) -> None:
    first, oversized, last = submit_all(daemon, [document("a", 1), document("b", 10_200), document("c", 1)])
    assert (first, last) == ("a.1", "c.1")
    assert oversized.endswith("(limit expanded_bytes)")


@pytest.mark.full
def test_submissions_that_total_over_a_gigabyte_are_all_stored(daemon: RealDaemon) -> None:
    names = [f"w{number}" for number in range(9)]
    assert submit_all(daemon, [document(name, 1_300) for name in names]) == [f"{name}.1" for name in names]
