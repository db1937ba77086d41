"""Test the GPU map, the alert and the usage page of a stalled cluster in a browser."""

import json

import pytest
from support.core.stalled_cluster import NAMES
from support.web import chromium
from support.web.stalled_daemon import stalled_daemon

pytestmark = [pytest.mark.server, pytest.mark.full]


@pytest.fixture(scope="module")
def daemon():
    with stalled_daemon() as running:
        yield running


def test_a_stalled_cluster_is_visible(daemon, page):
    page.goto(f"{daemon.url}/ui/#/cluster?node=node-0003")
    page.locator(".legend", has_text=f"reserved for {NAMES['llm']} 27").wait_for()
    page.locator(".notice", has_text=f"stalled by {NAMES['apps']}").wait_for()
    page.get_by_text(f"8 GPUs reserved for {NAMES['llm']}").wait_for()
    assert page.get_by_role("button", name="Uncordon").count() == 0
    (reservation,) = json.loads(daemon.ffd("gpus", "-o", "json"))[0]["reservations"]
    assert (reservation["blocker"], reservation["blocker_count"]) == (NAMES["apps"], 2)
    expected = ["27 H100", reservation["gang"], f"{reservation['blocker']} and 1 other task", "unknown"]
    assert page.locator(".reservations td").all_text_contents() == expected
    chromium.screenshot(page, "reserved-map")

    page.goto(f"{daemon.url}/ui/#/cluster?tab=usage&period=week")
    card = page.locator(".card", has_text="The whole cluster's")
    card.get_by_role("cell", name="reserved").wait_for()
    assert card.locator(".stacks > div").count() == 8  # The first and the last day are partial.
    chromium.screenshot(page, "cluster-usage")
