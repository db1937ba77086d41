"""Look at real one-line jobs in the dashboard."""

import re

import anyio
import pytest
from support.curves.ranked_sweep import run_jobs
from support.tui.tui_driver import SOON_S, WAIT_S, Driver
from support.web import web_daemon

from ffd.client.client import Client
from ffd.tui.app import Dashboard

pytestmark = [pytest.mark.full, pytest.mark.anyio, pytest.mark.process]


@pytest.fixture
def address(tmp_path):
    with web_daemon.running(runtime="local") as daemon:
        run_jobs(daemon.socket, tmp_path)
        yield daemon.socket


async def test_runs_show_their_commands_and_best_values_and_open_on_their_only_task(address):
    async with await Client.connect(address) as client:
        app = Dashboard(client, name="local", start="overview")
        async with app.run_test(size=(180, 40)) as pilot:
            driver = Driver(app, pilot)
            screen = await driver.until("search.1", "loss:2:1", "loss:2:2")
            assert re.search(r"main\[1\] +2 +train_loss_min=0.25", screen)
            await driver.press("enter")
            await driver.until("fit.2 › main logs")
            await driver.press("escape", "escape", "down", "down")
            await driver.until("last 0.25")
            await driver.press("enter")
            await driver.until("ffd items search.1/main", "train_loss_min=0.75")
            await driver.press("m")
            await driver.until("metric 1 of 1")


async def test_a_stopped_trial_shows_its_last_values_also_after_a_retry(tmp_path):
    loss = tmp_path / "loss"
    loss.write_text("loss 0.375\n")
    task = {
        "foreach": [1],
        "run": f"cat {loss}; sleep 600",
        "timeout": "5s",
        "metrics": {"regex": "loss (?P<loss>.+)"},
    }
    with web_daemon.running(runtime="local") as daemon:
        run = daemon.submit({"name": "slow", "tasks": {"main": task}})
        events = f"/api/v1/workflows/{run}/events"
        web_daemon.request(daemon.port, events, Accept="text/event-stream")
        async with await Client.connect(daemon.socket) as client:
            app = Dashboard(client, name="local", start="overview")
            async with app.run_test(size=(120, 40)) as pilot:
                driver = Driver(app, pilot)
                await driver.until("slow.1")
                await driver.press("enter")
                screen = await driver.until("ffd items slow.1/main", "loss=0.375")
                assert re.search(r"failed +1 .*loss=0.375", screen)

                loss.write_text("loss 0.125\n")
                await client.retry(str(run))
                with anyio.fail_after(WAIT_S):
                    while not re.search(r"failed +2 .*loss=0.125", driver.screen()):
                        await pilot.pause(SOON_S)


async def test_trials_show_nan_beside_other_outputs_and_the_ends_of_long_paths():
    task = {
        "foreach": [f"/data/{'long/' * 20}{end}.jsonl" for end in "ab"],
        "run": 'echo loss nan; echo rows=5 > "$FFD_OUTPUT"',
        "metrics": {"regex": "loss (?P<loss>.+)"},
        "outputs": {"loss": "float", "rows": "int"},
    }
    with web_daemon.running(runtime="local") as daemon:
        run = daemon.submit({"name": "diverged", "tasks": {"main": task}})
        web_daemon.request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")
        async with await Client.connect(daemon.socket) as client:
            app = Dashboard(client, name="local", start="overview")
            async with app.run_test(size=(180, 40)) as pilot:
                driver = Driver(app, pilot)
                await driver.until("diverged.1")
                await driver.press("enter")
                await driver.until("ffd items diverged.1/main", "loss=nan", "rows=5", "a.jsonl", "b.jsonl")
