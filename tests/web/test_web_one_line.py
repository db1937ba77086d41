"""Look at a workstation's one-line jobs on the web pages."""

import sys

import pytest
from support.curves.ranked_sweep import run_jobs
from support.forked_cli import run_ffd
from support.web import chromium, web_daemon

pytestmark = [pytest.mark.full, pytest.mark.server]


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with web_daemon.running(pretend="1x4:H100", runtime="local") as daemon:
        run_jobs(daemon.socket, tmp_path_factory.mktemp("project"))
        worker = [sys.executable, "-c", "import ffd; ffd.work_queue('1 2 x'.split(), int, durable=True)"]
        run_ffd(
            "run", "--address", daemon.socket, "--name", "batch", "--", *worker, cwd=tmp_path_factory.mktemp("batch")
        )
        yield f"{daemon.url}/ui/#"


def test_a_sweep_shows_its_best_value_its_trials_and_each_curve_once(site, page):
    page.goto(f"{site}/runs")
    row = page.locator("tr", has_text="v=0.5,0.25,0.75,bad")
    row.wait_for()
    assert row.locator(".value").all_inner_texts() == ["0.25", "0.25"]  # the last loss, and the lowest
    row.get_by_role("link", name="search.1").click()
    assert "PPO_1" not in page.locator(".items").inner_text()
    chromium.screenshot(page, "one-line-sweep")
    with chromium.next_view(page):
        page.get_by_role("link", name="Overview").click()
    page.locator("section.why pre").wait_for()
    page.get_by_role("link", name="Curves").click()
    page.get_by_label("Chart of train/loss").wait_for()
    assert page.locator(".plot").count() == 1 and page.locator(".why pre").is_hidden()
    page.goto(f"{page.url}&metric=PPO")
    page.get_by_label("Chart of PPO_1/train/loss").wait_for()


def test_a_single_job_opens_on_its_log_and_a_legend_says_what_differs(site, page):
    page.goto(f"{site}/compare?run=fit.1&run=fit.2")
    page.locator(".legend", has_text="fit.2/main train/loss:2:2").wait_for()
    page.get_by_role("link", name="fit.1").click()
    page.locator(".log").wait_for()
    page.go_back()
    page.locator(".comparison", has_text="train/loss:2:1").wait_for()


def test_a_work_queue_shows_how_many_values_are_done(site, page):
    page.goto(f"{site}/runs")
    page.get_by_role("link", name="batch.1").click()
    page.get_by_text("2 of 3 values done").first.wait_for()


def test_the_map_has_a_cell_for_each_gpu(site, page):
    page.goto(f"{site}/cluster")
    assert page.locator(".rack i").bounding_box()["height"] == 4 * 10
