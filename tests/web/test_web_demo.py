"""Every page of the web interface, against `ffd demo` behind `ffd web`."""

import signal
import subprocess
import sys
from contextlib import contextmanager

import pytest
from support.web import chromium

pytestmark = [pytest.mark.full, pytest.mark.server]


@contextmanager
def first_line_of(*arguments):
    """Run an ffd command until the context ends, and yield the first line that it prints."""
    with subprocess.Popen([sys.executable, "-m", "ffd", *arguments], stdout=subprocess.PIPE, text=True) as process:
        try:
            yield process.stdout.readline().strip()
        finally:
            process.send_signal(signal.SIGINT)


@pytest.fixture(scope="module")
def link():
    """Yield the link to a demo that runs in real time, so that its seeded history stays as it is."""
    with (
        first_line_of("demo", "--no-tui", "--speed", "1", "--nodes", "128") as address,
        first_line_of("web", "--no-browser", "--address", address.partition("=")[2]) as printed,
    ):
        yield printed


def test_runs_lead_to_tasks_and_comparisons(link, page):
    page.set_viewport_size({"width": 1400, "height": 900})
    page.goto(link)
    page.locator(".runs tbody tr").nth(49).wait_for()
    assert page.locator(".scroll").evaluate("table => table.scrollWidth <= table.clientWidth")
    newest = page.locator(".runs a.strong").first.inner_text()
    page.get_by_role("button", name="Older").click()
    page.get_by_role("link", name="Newest").wait_for()
    assert newest not in page.locator(".runs a.strong").all_inner_texts()

    page.locator("input[name=search]").fill("llm-train-small")
    with chromium.next_view(page):
        page.locator("select[name=state]").select_option("succeeded")
    page.locator(".runs:not(:has(.badge:not(.good)))").wait_for()
    handles = page.locator(".runs a.strong").all_inner_texts()
    assert {handle.partition(".")[0] for handle in handles} == {"llm-train-small"}
    for handle in handles[-2:]:  # by name, because a run that ends now shifts the rows
        page.get_by_label(f"Select {handle}", exact=True).first.check()
    page.get_by_role("button", name="Compare 2").click()
    loss = page.locator(".chart[data-points]", has_text="loss")
    loss.wait_for()
    assert loss.locator(".legend .swatch").count() == page.locator(".comparison tbody tr").count() == 2

    page.locator(".comparison a").first.click()
    page.locator(".log .line").first.wait_for()
    for tab, content in [("Curves", ".chart[data-points]"), ("Attempts", ".attempts"), ("Details", ".facts")]:
        page.get_by_role("link", name=tab, exact=True).click()
        page.locator(content).first.wait_for()
    page.get_by_role("link", name="Overview").click()
    page.locator(".graph .node.good").wait_for()
    page.get_by_role("link", name="Timeline").click()
    page.locator(".timeline .track i.good").wait_for()


def test_a_sweep_is_one_box_and_its_trials_can_be_compared(link, page):
    page.goto(link)
    page.locator(".runs").wait_for()
    runs = page.evaluate("async () => (await import('./api.js')).get('workflows', {limit: 1000})")["workflows"]
    sweep = max(
        (run for run in runs if run["name"].endswith("-sweep")), key=lambda run: run["counts"].get("succeeded", 0)
    )
    page.goto(f"{page.url.partition('#')[0]}#/runs/{sweep['id']}?tab=overview")
    page.locator(".graph .node.stack", has_text="×48").click()
    for item in (0, 1, 7):
        page.get_by_label(f"Select try[{item}]").check()
    page.get_by_role("button", name="Compare 3").click()
    page.locator(".chart[data-points] .legend", has_text="try[7] lr=0.00003, seed=2").first.wait_for()
    assert page.locator(".comparison th").all_text_contents() == ["Run", "State", "lr", "seed", "Took"]


def test_the_cluster_pages(link, browser):
    with chromium.new_page(browser, color_scheme="dark") as page:
        page.goto(link)
        page.get_by_role("link", name="Cluster").click()
        page.locator(".tile", has_text="GPUs running").get_by_text(" starting, ").wait_for()
        page.locator(".rack").first.click()
        page.locator(".nodes a").first.click()
        page.get_by_text("H100 GPUs are allocated").wait_for()
        assert page.locator(".rack i").count() == 128
        for tab, text in [
            ("Queue", "Queue, in scheduling order"),
            ("Shares and quotas", "research/llm"),
            ("Idle GPUs", "allocated GPUs are idle"),
            ("Usage", "GPU-hours per hour"),
        ]:
            page.get_by_role("link", name=tab, exact=True).click()
            page.locator(".tabs [aria-current]", has_text=tab).wait_for()
            page.locator(".card", has_text=text).first.wait_for()
        assert page.locator(".card", has_text="GPU-hours per hour").locator(".stacks > div").count() == 25
        assert page.locator("[role=alert] .error").count() == 0
