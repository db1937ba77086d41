"""Show the results of an archived run and the copies of its sub-workflow, over HTTP and on the web pages."""

import pytest
from support.waiting import eventually
from support.web import chromium, web_daemon
from support.web.web_daemon import request

from ffd.daemon.jobs import retention

pytestmark = [pytest.mark.full, pytest.mark.server]

FIT = {"run": "x", "outputs": {"loss": "float"}, "env": {"VIRTUAL_OUTPUTS": '{"loss": ${{ params.k }}}'}}
TRIAL = {"params": {"k": 0.0}, "tasks": {"fit": FIT}}
SWEEP = {
    "name": "sweep",
    "ttl": "1s",
    "tasks": {"trial": {"use": TRIAL, "matrix": {"k": [0.75, 0.25]}, "with": {"k": "${{ matrix.k }}"}}},
    "outputs": {"best": "${{ min(tasks.trial.outputs.loss) }}", "third": "${{ tasks.trial.outputs.loss[2] }}"},
}


def test_an_archived_run_shows_its_results_and_its_copies(page, monkeypatch):
    monkeypatch.setattr(retention, "FIRST_MS", 200)
    monkeypatch.setattr(retention, "EVERY_MS", 200)
    with web_daemon.running({"archive": {"enabled": True}}) as daemon:
        workflow = daemon.submit(SWEEP)

        def read():
            return request(daemon.port, f"/api/v1/workflows/{workflow}").json()

        def is_listed():
            return request(daemon.port, "/api/v1/workflows").json()["workflows"]

        eventually(lambda: not is_listed(), what="the archiving")  # Reading the run earlier would cache its results.
        run = read()
        assert (run["archived"], run["results"], list(run["missing_results"])) == (True, {"best": 0.25}, ["third"])

        page.goto(f"{daemon.url}/ui/#/runs/{workflow}")
        page.locator("dt:text-is('best') + dd", has_text="0.25").wait_for()
        page.locator("dt:text-is('third') + dd", has_text="missing:").wait_for()
        chromium.screenshot(page, "results")

        page.goto(f"{daemon.url}/ui/#/runs/{workflow}/tasks/trial?sort=result.loss")
        page.locator("table.items a.strong").first.wait_for()
        assert page.locator("table.items a.strong").all_inner_texts() == ["trial[1]", "trial[0]"]
        page.locator("table.items a.strong").first.click()
        page.locator("p", has_text="is a copy of a sub-workflow").get_by_role("link", name="trial_1__fit").wait_for()
        chromium.screenshot(page, "copy")
