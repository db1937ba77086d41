"""Check that every view names the node, the GPU and the streak, with real tasks on a GPU that fails them."""

import json

import anyio
import pytest
from click.testing import CliRunner
from support.waiting import eventually_async

from ffd.cli import main
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.host.config import settings
from ffd.tui import lists

pytestmark = [pytest.mark.anyio, pytest.mark.slow, pytest.mark.process]


@pytest.mark.parametrize(("nodes", "node"), [("1x2:A100", "node-0000"), ("1x1:A100,1x2:A100", "node-0001")])
async def test_every_view_shows_a_streak_until_an_uncordon(tmp_path_factory, nodes, node):
    home = tmp_path_factory.mktemp("s")
    script = f"[ -e {home}/repaired ]"
    job = json.dumps({"name": "job", "tasks": {"t": {"resources": {"gpus": 1}, "run": script}}}).encode()
    gate = job.replace(script.encode(), b"exec sleep 600")
    built = settings.build({"daemon": {"state_dir": str(home / "d"), "pretend": nodes}}, "")
    async with bootstrap.running(built) as running, await Client.connect(running.address) as client:

        async def ffd(line):
            arguments = ["--address", running.address, *line.split()]
            return (await anyio.to_thread.run_sync(CliRunner().invoke, main.main, arguments)).output

        engine = running.daemon.engine
        pages = await eventually_async(client.nodes)
        has_rests = len(pages) > 1
        gates_count = len(pages) + 1

        def is_reported(pages):
            streak = pages[-1].streak
            return streak and streak.is_suspect and bool(streak.rest_until_at_ms) == has_rests

        try:
            for document in [gate] * gates_count + [job] * 20:  # The last gate keeps GPU 1 until the queue is full.
                await client.submit(document)
            await anyio.sleep(2)  # The other gates must run well for longer than the jobs take to fail.
            await ffd(f"cancel job.{gates_count}")
            page = (await eventually_async(client.nodes, is_reported))[-1]
            assert (page.state, page.streak.gpus, page.streak.resting_gpus) == ("ready", (1,), (1,) * has_rests)

            texts = [await ffd(line) for line in ("nodes", f"nodes {node}", "nodes --failures")]
            texts.append(" ".join((await ffd(f"why job.{gates_count + 1}")).split()))
            texts.append(" ".join(str(column.text(page, 0)) for column in lists.NODES.columns))
            texts += [alert.text for alert in (await engine.overview(bool)).alerts if alert.node == node] or [""]
            for text in texts:
                assert "tasks in a row failed within" in text and f"on GPU 1 of {node}" in text
            assert f'ffd_early_errors{{gpus="1",node="{node}"}}' in engine.metrics()
            assert not (await client.status()).degraded and not (await client.node_failures(0)).nodes
            [gpus] = await client.gpus()
            assert (gpus.resting_count, gpus.quarantined_count) == (has_rests, 0)
            assert sum(each.resting_count for rack in await engine.racks(bool) for each in rack.nodes) == has_rests
            assert texts[-1].startswith(f"{node} rests: " if has_rests else f"{node} keeps failing: ")
            if has_rests:
                assert "the free hardware rests" in await ffd("queue")
                why = await ffd(f"why job.{gates_count + 20}")
                assert (
                    "the rest ends in" in why and f"uncordon {node}" in why and "if the failed runs have a bug" in why
                ), why

            (home / "repaired").touch()
            await ffd(f"nodes uncordon {node}")
            await eventually_async(client.nodes, lambda all: all[-1].streak is None)
        finally:
            (home / "repaired").touch()
            await ffd("cancel " + " ".join(f"job.{number + 1}" for number in range(gates_count)))
            state = engine.require_leader().state
            await eventually_async(client.nodes, lambda _: not state.workflows)
