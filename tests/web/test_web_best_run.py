"""Find the best of 500 runs, some of them archived, on the web pages and with `ffd ls`."""

import json
import os
import random

import pytest
from support.forked_cli import run_ffd
from support.waiting import eventually
from support.web import chromium, web_daemon
from support.web.web_daemon import request

from ffd.daemon.jobs import retention
from ffd.protocol.ranking import run_order

pytestmark = [pytest.mark.full, pytest.mark.server]

RUNS_COUNT = 500
ARCHIVED_COUNT = 60
BEST = 17  # an archived sweep
COMMAND = "python train.py --env HalfCheetah-v4 --total-timesteps 1000000 --learning-rate {lr} --seed {seed} # in ~/rl"


def document(number, value):
    """Build a job, or for an odd number a sweep whose best trial has `value`. Without a value, the job fails."""
    task = {"run": "train", "outputs": {"ret": "float"}, "env": {"VIRTUAL_OUTPUTS": json.dumps({"ret": value})}}
    if value is None:
        task["env"] = {"VIRTUAL_EXIT": "1"}
    elif number % 2:
        task["foreach"] = [value - 1000.123456, value, value - 2000.123456]
        task["env"] = {"VIRTUAL_OUTPUTS": '{"ret": ${{ item }}}'}
    elif number % 10 == 0:
        outputs = {"ret": value, "val_accuracy_max": 1 / 3, "train_loss_min": 1 / 7}
        task["outputs"] = dict.fromkeys(outputs, "float")
        task["env"] = {"VIRTUAL_OUTPUTS": json.dumps(outputs)}
    fields = {"name": "ppo", "description": COMMAND, "labels": {"ffd-maximize": "main.ret"}, "tasks": {"main": task}}
    if number <= ARCHIVED_COUNT:
        fields["ttl"] = "1s"
    return fields


@pytest.fixture(scope="module")
def month():
    """Yield a daemon, and the handles of its runs from the best to the worst."""
    rng = random.Random(0)
    values = {number: rng.randrange(-400, 400) + 0.5 for number in range(1, RUNS_COUNT + 1)}
    values |= {BEST: 433.5, 30: None, 490: None}
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(retention, "FIRST_MS", 500)
        patch.setattr(retention, "EVERY_MS", 500)
        with web_daemon.running({"archive": {"enabled": True}}) as daemon:
            for number, value in values.items():
                daemon.submit(document(number, value))

            def count(query):
                return len(request(daemon.port, f"/api/v1/workflows?limit=1000&{query}").json()["workflows"])

            eventually(lambda: count("state=running&state=accepted") == 0, what="the end of all runs")
            eventually(lambda: count("") == RUNS_COUNT - ARCHIVED_COUNT, what="the archiving")
            order = sorted(values, key=lambda number: (values[number] is None, -(values[number] or 0), -number))
            yield daemon, [f"ppo.{number}" for number in order]


def test_500_runs_are_sorted_by_their_metric_and_the_best_one_is_opened(month, page):
    daemon, handles = month
    page.set_viewport_size({"width": 1400, "height": 900})
    page.goto(f"{daemon.url}/ui/#/runs")

    def click(role, name):
        with chromium.next_view(page):
            page.get_by_role(role, name=name).click()
        page.locator("table.runs").wait_for()
        return page.locator("table.runs a.strong").all_inner_texts()

    shown = click("button", "main.ret")
    assert page.locator("th .verbatim").all_inner_texts() == ["main.ret"]  # Few runs have the other outputs.
    assert page.locator("td .value").first.inner_text() == "433.5"
    assert "[" not in "".join(page.locator("td .value").all_inner_texts())
    assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")
    chromium.screenshot(page, "sorted-runs")
    while page.get_by_role("button", name="Next").count():
        shown += click("button", "Next")
    assert shown == handles

    assert click("button", "main.ret ↓")[0] == handles[-3]  # The two failed runs still come last.
    click("button", "main.ret ↑")
    page.locator("table.runs a.strong").first.click()
    page.locator("h1", has_text=f"ppo.{BEST}").wait_for()
    page.locator(".items .value", has_text="433.5").first.wait_for()


def test_the_page_says_when_it_cannot_sort_all_runs(month, page, monkeypatch):
    monkeypatch.setattr(run_order, "MAX_SORTED_RUNS", RUNS_COUNT - 1)
    page.goto(f"{month[0].url}/ui/#/runs?sort=main.ret")
    page.get_by_text("only the newest 499 matching runs are sorted").wait_for()


def test_a_daemon_without_an_archive_sorts_too(page):
    with web_daemon.running() as daemon:
        for value in (2, 1, 3):
            run = daemon.submit(document(RUNS_COUNT + 2, value) | {"labels": {"ffd-minimize": "main.ret"}})
            request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")
        sweep = document(RUNS_COUNT + 2, 0) | {"labels": {"ffd-minimize": "main.ret"}}
        task = {"matrix": {"seed": [0, 5]}, "env": {"VIRTUAL_OUTPUTS": '{"ret": ${{ matrix.seed }}}'}}
        sweep["tasks"]["main"] |= task | {"outputs": {"ret": "float"}}
        request(daemon.port, f"/api/v1/workflows/{daemon.submit(sweep)}/events", Accept="text/event-stream")
        page.goto(f"{daemon.url}/ui/#/runs?sort=main.ret")
        page.locator("table.runs").wait_for()
        assert page.locator("td .value").all_inner_texts() == ["1", "2", "2.5", "3"]
        assert page.locator("td", has_text="(mean)").all_inner_texts() == ["2.5\n(mean)"]


def test_the_command_line_has_the_same_order(month, tmp_path):
    daemon, handles = month
    env = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path)}
    result = run_ffd("ls", "--address", daemon.socket, "--sort", "ret", "-n", "500", "-o", "name", env=env)
    assert (result.stdout.split(), result.stderr) == (handles, "")
