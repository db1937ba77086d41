"""Tests for what keeps the audit log small: the bound on refusals, and retention."""

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.world import FaultyStore, World

from ffd.api.auth import audit, refusal_log
from ffd.testing.simloop import simulate

DAY_MS = 86_400_000


def test_flood_of_refusals_is_bounded_and_hides_nobody_else() -> None:
    async def scenario() -> None:
        world = World()
        store = FaultyStore(world.database)
        async with world.daemon(world.deps(store)) as daemon:
            records, refusals = daemon.engine.records(), refusal_log.RefusalLog(daemon.engine)
            await anyio.sleep(1)
            store.commits.clear()
            for number in range(5_000):
                refusals.add("", f"10.0.{number}.1", "authenticate", "unauthenticated")
                refusals.add("flood", "10.0.0.2", "submit", "forbidden", f"p{number}")
            refusals.add("ana", "10.0.0.3", "cancel", "forbidden")
            await anyio.sleep(30)
            entries = (await audit.search(records, limit=1_000)).entries
            assert len(store.commits) == 1 and len(entries) == 2 * (refusal_log.USER_ENTRIES + 1) + 1
            assert sum(entry.count for entry in entries) == 10_001 and entries[0].user == "ana"
            for number in range(5_000):
                refusals.add(f"user{number}", "", "submit", "forbidden")
            await refusals.aclose()
            entries = (await audit.search(records, limit=9_000)).entries
            assert len(entries) == refusal_log.TOTAL_ENTRIES + 1 and sum(entry.count for entry in entries) == 15_001

    simulate(scenario())


@pytest.mark.parametrize(("kept_ms", "left_count"), [(30 * DAY_MS, 1), (0, 601)])
def test_retention_deletes_old_entries_with_all_their_keys(kept_ms: int, left_count: int) -> None:
    async def scenario() -> None:
        world = World()
        deps = world.deps()
        settings = replace(deps.settings, retention=replace(deps.settings.retention, audit_ms=kept_ms))
        async with world.daemon(replace(deps, settings=settings)) as daemon:
            changes = {}
            for number in range(601):
                at_ms = world.clock.wall_ms() - (31 if number else 29) * DAY_MS
                entry = audit.new_entry("u", "", "submit", "a/b")
                changes |= audit.records_of(replace(entry, id=f"{at_ms * 1_000_000:016x}{number:04x}", at_ms=at_ms))
            await daemon.engine.records().write(changes)
            await anyio.sleep(20)
            assert len(await daemon.engine.records().scan("audit/", limit=9_000)) == 4 * left_count

    simulate(scenario())
