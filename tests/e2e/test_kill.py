"""Kill the daemon repeatedly under load, and check that running tasks are adopted and every task runs exactly once."""

from collections import Counter
from pathlib import Path
from random import Random

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.load import assert_ran_exactly_once, document, lines_of

from ffd.errors import Unavailable

pytestmark = pytest.mark.safety

PATIENCE_S = 240.0


@pytest.mark.parametrize("cycles", [pytest.param(10, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.full)])
def test_kills_under_load(tmp_path: Path, cycles: int) -> None:
    anyio.run(_kills, tmp_path, cycles)


async def _kills(tmp_path: Path, cycles: int) -> None:
    journal, gate, random = tmp_path / "journal", tmp_path / "gate", Random(cycles)
    daemon = RealDaemon(tmp_path / "state", "--pretend", "4x8:H100")  # Enough slots for all the `held` tasks.
    accepted: dict[str, int] = {}
    await daemon.start()
    for cycle in range(cycles):
        await _load_then_kill(daemon, document(journal, gate), f"key-{cycle}", accepted, random)
        await daemon.start()
    gate.touch()
    async with daemon.client() as client:
        for key in [f"key-{cycle}" for cycle in range(cycles)]:
            result = await client.submit(document(journal, gate), key=key)  # The key deduplicates resubmissions.
            assert accepted.setdefault(key, result.workflow) == result.workflow
        with anyio.fail_after(PATIENCE_S):
            for workflow in accepted.values():
                async for _ in client.watch(str(workflow), token="0.0"):
                    pass
        states = {workflow: (await client.get(str(workflow))).state for workflow in accepted.values()}
    assert Counter(states.values()) == {"succeeded": cycles}
    assert daemon.stop() == 0
    assert_ran_exactly_once(lines_of(journal), sorted(accepted.values()))
    assert (await anyio.run_process([*_ffd(), "fsck", "--state", str(daemon.state)])).returncode == 0


async def _load_then_kill(
    daemon: RealDaemon, source: bytes, key: str, accepted: dict[str, int], random: Random
) -> None:
    """Submit a workflow and kill the daemon after a random number of events. If that number is 0, submit nothing."""
    events_left = random.randrange(0, 40)
    async with daemon.client() as client:
        try:
            if events_left:
                result = await client.submit(source, key=key)
                accepted[key] = result.workflow
                with anyio.move_on_after(10):
                    async for page in client.watch(str(result.workflow), token="0.0"):
                        events_left -= len(page.events)
                        if events_left <= 0:
                            break
            daemon.kill()
        except Unavailable:
            daemon.kill()


def _ffd() -> list[str]:
    import sys

    return [sys.executable, "-m", "ffd.cli.main"]
