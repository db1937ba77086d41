"""The web pages show the restart of a real service."""

import pytest
from support.web import web_daemon
from support.web.web_daemon import request

pytestmark = [pytest.mark.server, pytest.mark.full]

SERVER = """cd "$FFD_RUN_DIR"
[ -e once ] || { touch once; echo 'MemoryError: <full>'; exit 1; }
touch twice; sleep 600"""
WARNING = "replica 0 of gang role rollout restarted once, at "


@pytest.mark.parametrize("code", [0, 7])
def test_the_run_and_its_task_show_the_restart(page, code):
    trainer = f'until [ -e "$FFD_RUN_DIR/twice" ]; do sleep 0.1; done; exit {code}'
    roles = {"trainer": {"run": trainer}, "rollout": {"service": True, "restart": 1, "run": SERVER}}
    with web_daemon.running({"local": {"slot_count": 4}}, runtime="local") as daemon:
        run = daemon.submit({"name": "rl", "tasks": {"rl": {"roles": roles}}})
        request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")  # ends with the run
        page.goto(f"{daemon.url}/ui/#/runs/{run}")
        assert "exit code 1: MemoryError: <full>" in page.locator(".notice", has_text=WARNING).inner_text()
        page.get_by_role("link", name="Overview").click()
        page.locator("td", has_text=WARNING).first.wait_for()
        page.goto(f"{daemon.url}/ui/#/runs/{run}/tasks/rl?tab=details")
        page.locator("dd", has_text=WARNING).first.wait_for()
        page.goto("about:blank")
