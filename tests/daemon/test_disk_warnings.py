"""The daemon warns before its disk is full, and measuring runs never holds it up."""

import re
import shutil
import threading
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace
from support.daemon.archive_site import Site, finished
from support.daemon.world import ended, run, submit_of

from ffd.core.model import Listing
from ffd.daemon.backend import disk_usage, disk_warnings
from ffd.daemon.clock import SystemClock
from ffd.plugins.support.runtime_history import Period

GIB = 1 << 30


@pytest.mark.parametrize(
    ("free_gib", "total_gib", "is_low"), [(1, 20, True), (3, 20, False), (90, 8000, True), (400, 8000, False)]
)
def test_low_space_shows_in_the_status_and_the_metrics(monkeypatch, free_gib, total_gib, is_low):
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(free=free_gib * GIB, total=total_gib * GIB))

    async def scenario():
        async with Site({}).daemon() as daemon:
            status = await daemon.engine.status()
            assert any(f"only {free_gib}.0 of {total_gib}.0 GiB" in each for each in status.warnings) == is_low
            assert not status.degraded
            assert float(re.search(r"^ffd_disk_free_bytes (.*)", daemon.engine.metrics(), re.M)[1]) == free_gib * GIB

    run(scenario)()


@pytest.mark.parametrize(
    ("retention", "last_ttl_ms", "is_warned"),
    [
        ({}, 0, True),
        ({}, 60_000, False),
        ({"success_ms": "9d"}, 0, False),
        ({"success_ms": 0, "failure_ms": 0}, 0, False),
    ],
)
def test_many_runs_get_a_warning_unless_someone_chose_their_period(monkeypatch, retention, last_ttl_ms, is_warned):
    monkeypatch.setattr(disk_warnings, "MANY_RUNS_COUNT", 4)
    monkeypatch.setattr(disk_warnings, "PAGE_COUNT", 2)
    monkeypatch.setattr(disk_warnings, "EVERY_MS", 10_000)

    async def scenario():
        async with Site({"retention": retention}).daemon() as daemon:
            for _ in range(4):
                await finished(daemon)
            last = submit_of()
            last = replace(last, spec=replace(last.spec, ttl_success_ms=last_ttl_ms), spec_digest="last")
            await ended(daemon, (await daemon.engine.ask(last)).workflow)
            await anyio.sleep(30)
            status = await daemon.engine.status()
            assert any("runs never expire" in each for each in status.warnings) == is_warned

    run(scenario)()


def deps_of(**daemon):
    async def list_workflows(query):
        numbers = range((query.before or 6) - 1, 0, -1)[: query.limit]
        return [Listing(number, "p", "w", number, "succeeded", "u", False, 0) for number in numbers]

    deps = Site({}).deps()
    settings = replace(deps.settings, daemon=replace(deps.settings.daemon, **daemon))
    return replace(deps, settings=settings, clock=SystemClock(), store=SimpleNamespace(list_workflows=list_workflows))


async def no_record(key):
    return None


TERM = SimpleNamespace(records=SimpleNamespace(get=no_record))


def test_a_run_has_directories_on_slurm_and_beside_shared_logs():
    deps = deps_of(state_dir="/state", logs_dir="/logs")
    periods = [Period(4, "/work", "/work/runs")]
    assert disk_usage.directories_of(deps, periods, 3) == ("/state/runs/3", "/logs/3")
    assert disk_usage.directories_of(deps, periods, 4) == ("/work/runs/4", "/state/runs/4", "/logs/4")


@pytest.mark.process
def test_a_hung_file_system_gives_a_lower_bound(monkeypatch, tmp_path):
    is_released = threading.Event()

    def add_tree(total, directory):
        number = int(directory.rpartition("/")[2])
        if number == 1:
            is_released.wait()
        total.size_bytes += 10 - number

    for number in range(1, 6):
        (tmp_path / f"runs/{number}").mkdir(parents=True)
    monkeypatch.setattr(disk_usage.TreeSize, "add_tree", add_tree)
    monkeypatch.setattr(disk_usage, "BATCH_COUNT", 2)
    meter = disk_usage.DiskMeter(deps_of(state_dir=str(tmp_path)))
    try:
        with monkeypatch.context() as short:
            short.setattr(disk_usage, "PROJECT_LIMIT_S", 0.1)
            short.setattr(disk_usage, "HANG_MARGIN_S", 0)
            assert anyio.run(meter.measure_project, TERM, "p").is_partial
        assert anyio.run(meter.measure_run, TERM, 2, "w.2").size_bytes == 8
    finally:
        is_released.set()
    usage = anyio.run(meter.measure_project, TERM, "p")
    assert (usage.run_count, usage.size_bytes, usage.is_partial) == (5, 35, False)
    assert [each.workflow for each in usage.runs] == [1, 2, 3, 4, 5]
