"""Test the commands that answer an operator's daily questions, against a real daemon with virtual nodes."""

import json

import anyio
import pytest
from click.testing import CliRunner

from ffd.cli import main
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.host.config import settings
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.plugins.store.sqlite.store import SqliteStore
from ffd.plugins.support.simulated_task import Behaviour

pytestmark = pytest.mark.anyio


@pytest.fixture
async def site(home):
    """Yield a client, and a function that runs a command line."""
    tables = {
        "daemon": {"state_dir": str(home / "daemon"), "runtime": "virtual", "pretend": "4x8:H100"},
        "telemetry": {"log_level": "error"},
    }
    async with bootstrap.running(settings.build(tables, "")) as daemon, await Client.connect(daemon.address) as client:

        async def ffd(line):
            return await anyio.to_thread.run_sync(
                CliRunner().invoke, main.main, ["--address", daemon.address, *line.split()]
            )

        yield client, ffd


async def hold(client, project, gpus, **fields):
    task = {"run": "true", "resources": {"gpus": gpus}, "env": {"VIRTUAL_DURATION": "1h"}, **fields}
    document = {"name": "tick", "project": project, "labels": {"team": project[0]}, "tasks": {"t": task}}
    return await client.submit(json.dumps(document).encode())


async def test_runs_are_listed_by_the_gpus_that_they_hold(site, monkeypatch):
    client, ffd = site
    await hold(client, "a", 1, foreach=[1, 2, 3])
    await hold(client, "b/x", 8, gang=2)
    await hold(client, "a", 0.5)
    await hold(client, "a", 0)
    await hold(client, "a", 8, gang=4)  # waits
    monkeypatch.setattr("ffd.cli.viewing.show.PAGE_SIZE", 2)

    async def rows(options):
        return [" ".join(line.split()[:3]) for line in (await ffd(f"ls --gpus {options}")).stdout.splitlines()[1:]]

    assert await rows("-A") == await rows("--project *") == ["tick.1 16 b/x", "tick.1 3 a", "tick.2 0.5 a"]
    for options in ("-A -n 1", "--project b/", "-A -l team=b"):
        assert await rows(options) == ["tick.1 16 b/x"]
    for options in ("--project b", "-A --name other", "-A --by other", "-A --state suspended"):
        assert "no runs hold GPUs" in (await ffd(f"ls --gpus {options}")).stderr
    assert (await ffd("ls -A --gpus -n 1 -o csv")).stdout.endswith(",16000\n")
    assert "use --gpus" in (await ffd("ls -A --sort gpus")).stderr
    assert len(await client.list(project="*")) == 5
    assert len(await client.queue("*")) == 1


async def test_an_output_named_gpus_sorts_like_any_other(site):
    client, ffd = site
    for value in (2, 1, 3):
        env = {"VIRTUAL_OUTPUTS": json.dumps({"gpus": value})}
        await ffd(f"wait {(await hold(client, 'a', 1, outputs={'gpus': 'int'}, env=env)).handle}")
    assert (await ffd("ls -A --sort gpus -o name")).stdout.split() == ["tick.2", "tick.1", "tick.3"]


async def test_a_bulk_cancel_reports_each_run_in_order_despite_an_error(site):
    client, ffd = site
    handles = [(await hold(client, "a", 8)).handle for _ in range(40)]
    result = await ffd(f"cancel {' '.join(handles[:5])} other.1 {' '.join(handles[5:-1])}")
    assert [line.split()[0] for line in result.stdout.splitlines()] == handles[:-1]
    assert result.exit_code and "other.1" in result.stderr
    assert [page.handle for page in await client.list() if not page.verdict] == handles[-1:]


async def test_nodes_are_ranked_by_their_failures_even_after_they_recover(site, monkeypatch):
    client, ffd = site
    assert "0 nodes failed" in (await ffd("nodes --failures")).stderr

    def fail_once(launch, rank):
        return Behaviour(exit_code=1, kind="gpu-error") if launch.attempt.attempt == 1 else Behaviour(3_600_000)

    monkeypatch.setattr(VirtualCluster, "behave", property(lambda self: fail_once), raising=False)
    names = [page.name for page in await client.nodes()]
    for node, count in ((names[0], 1), (names[2], 3)):
        await client.cordon([name for name in names if name != node])
        for _ in range(count):
            handle = (await hold(client, "a", 8)).handle
            async for batch in client.watch(handle, token="0.0"):
                if any(event.kind == "AttemptEnded" for event in batch.events):
                    await ffd(f"cancel {handle}")
        await client.uncordon(names)
    assert (await ffd("rm -y tick.1")).exit_code == 0

    rows = [line.split() for line in (await ffd("nodes --failures")).stdout.splitlines()[1:]]
    assert [(row[0], *row[2:4], row[-1]) for row in rows] == [
        (names[2], "3", "1", "gpu-error"),
        (names[0], "1", "0", "gpu-error"),
    ]
    report = await client.node_failures(0)
    assert (await client.node_failures(report.nodes[1].last_at_ms + 1)).nodes == report.nodes[:1]
    monkeypatch.setattr("ffd.daemon.backend.node_failures.READ_ENTRIES", 1)
    assert await client.node_failures(0) == report
    monkeypatch.delattr(SqliteStore, "find_cluster_events")  # as in a plugin's store
    assert await client.node_failures(0) == report
