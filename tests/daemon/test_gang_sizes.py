"""Test what a daemon reports about gangs that are larger than its current nodes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from tempfile import TemporaryDirectory

import anyio
import pytest

from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.display.details import describe_task
from ffd.host.config.settings import DaemonSettings, Settings, Telemetry
from ffd.plugins.runtime.virtual.settings import VirtualSettings


@asynccontextmanager
async def client_of_one_node(virtual: VirtualSettings) -> AsyncIterator[Client]:
    with TemporaryDirectory(prefix="ffd-") as state, anyio.fail_after(60):
        settings = Settings(
            daemon=DaemonSettings(state_dir=state, runtime="virtual", pretend="1x8:H100"),
            telemetry=Telemetry(log_level="error"),
            plugins={"virtual": virtual},
        )
        async with bootstrap.running(settings) as daemon, await Client.connect(daemon.address) as client:
            while virtual.spare and not (daemon.engine.term and daemon.engine.term.state.capacity.spare_nodes):
                await anyio.sleep(0.01)  # The runtime's first report follows the recovery.
            yield client


@pytest.mark.parametrize(("replicas", "fits"), [(3, True), (4, False)])
def test_spare_nodes_count_when_deciding_whether_a_task_can_ever_run(replicas: int, fits: bool) -> None:
    async def test() -> None:
        async with client_of_one_node(VirtualSettings(spare="2x8:H100", spare_start_ms=600_000)) as client:
            document = f"tasks: {{a: {{run: 'true', resources: {{gpus: 8}}, gang: {replicas}}}}}"
            submitted = await client.submit(document.encode())
            assert any("will never run" in warning for warning in submitted.warnings) != fits
            checks = (await client.why(submitted.handle, "a")).checks
            assert [check.verdict for check in checks if check.name == "cluster"] == ["wait" if fits else "fail"]

    anyio.run(test)


def test_the_details_of_an_elastic_gang_show_its_actual_size() -> None:
    async def test() -> None:
        async with client_of_one_node(VirtualSettings()) as client:
            document = b"tasks: {a: {run: 'true', resources: {gpus: 4}, gang: {replicas: 8, min: 1}}}"
            handle = (await client.submit(document)).handle
            async for _ in client.watch(handle, token="0.0"):
                pass
            (page,), items = await client.tasks(handle), await client.items(handle, "a", history=True)
            assert dict(describe_task(page, items, 0))["Replicas"] == "2 of 8"

    anyio.run(test)
