"""The web pages show the verdict on a real hang."""

from __future__ import annotations

import sys

import pytest
from support.web import web_daemon
from support.web.web_daemon import request

pytestmark = [pytest.mark.server, pytest.mark.full]

PROGRAM = "import os, time\nprint(flush=True)\nif os.environ['RANK'] == '2': time.sleep(600)\ntime.sleep(600)"
TRAIN = {"command": [sys.executable, "-c", PROGRAM], "gang": 3, "resources": {"gpus": 1}, "timeout": {"idle": "5s"}}
VERDICT = "for rank 2 on node-0002, stuck at <string>:3"


def test_the_run_and_its_task_name_the_awaited_rank(page):
    with web_daemon.running({"local": {"slot_count": 4}}, runtime="local", pretend="3x1:H100") as daemon:
        run = daemon.submit({"name": "hung", "tasks": {"train": TRAIN}})
        request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")  # ends with the run
        page.goto(f"{daemon.url}/ui/#/runs/{run}")
        page.locator(".why", has_text=VERDICT).wait_for()
        assert "the gang waited for rank 2 on node-0002" in page.locator(".why").inner_text()
        page.goto(f"{daemon.url}/ui/#/runs/{run}/tasks/train?tab=attempts")
        page.locator("td", has_text=VERDICT).first.wait_for()
        page.goto("about:blank")
