"""The page's log view, search and download agree with `ffd logs` on the same daemon."""

import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest
from support.web import chromium, web_daemon
from support.web.web_daemon import request

pytestmark = pytest.mark.server

OUTPUT = b"".join(
    [
        b"not UTF-8: \xff\xfe\x80 \xe2\x9c\n",
        b"".join(b"%d\n" % number for number in range(3_000)),
        b"\r 0%|WARNING early\rWARNING overflow\r 10%|\n",
        b"\x1b[33mWARN\x1b[0mING in color\r\n",
        b"".join(b"%d\n" % number for number in range(500)),
        b"WARNING at the end",
    ]
)


@pytest.fixture(scope="module")
def daemon():
    with web_daemon.running({"local": {"slot_count": 4}}, runtime="local") as running:
        yield running


def finished(daemon, script):
    run = daemon.submit({"name": "logs", "tasks": {"t": {"run": script}}})
    request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")
    return run


def ffd_logs(daemon, *arguments):
    command = [sys.executable, "-m", "ffd", "logs", "--address", daemon.socket, *map(str, arguments)]
    return subprocess.run(command, capture_output=True, check=True).stdout


def downloaded(page):
    with page.expect_download() as started:
        page.get_by_role("button", name="Download").click()
    return Path(started.value.path()).read_bytes()


@pytest.fixture(scope="module")
def printed(daemon, tmp_path_factory):
    path = tmp_path_factory.mktemp("log") / "output"
    path.write_bytes(OUTPUT)
    return finished(daemon, f"cat '{path}'")


@pytest.mark.full
@pytest.mark.parametrize(("width", "height"), [(1280, 800), (390, 800)])
def test_a_search_finds_what_the_command_finds_and_each_match_opens_in_view(daemon, printed, browser, width, height):
    expected = ffd_logs(daemon, printed, "--grep", "WARNING").decode().splitlines()
    assert len(expected) == 4
    with chromium.new_page(browser, viewport={"width": width, "height": height}) as page:
        page.goto(f"{daemon.url}/ui/#/runs/{printed}/tasks/t?search=warning")
        page.get_by_text("4 matching lines in the whole log").wait_for()
        assert page.locator(".log .line").all_text_contents() == expected
        chromium.screenshot(page, f"log-search-{width}")
        for text in expected:
            with chromium.next_view(page):
                page.get_by_role("link", name=text.strip()).click()
            match = page.locator(".log .line", has_text=text.strip())
            line, box = match.bounding_box(), page.locator(".log").bounding_box()
            assert max(0, box["y"]) <= line["y"] <= min(height, box["y"] + box["height"]) - line["height"]
            assert match.text_content().rstrip() == text
            chromium.screenshot(page, f"log-match-{width}-{expected.index(text)}")
            with chromium.next_view(page):
                page.go_back()


def test_a_download_has_the_exact_bytes(daemon, printed, page):
    page.goto(f"{daemon.url}/ui/#/runs/{printed}/tasks/t")
    assert downloaded(page) == ffd_logs(daemon, printed) == OUTPUT


@pytest.mark.full
def test_a_gap_ends_its_line_in_the_view_the_search_and_the_download(daemon, page):
    run = finished(daemon, r"printf 'one\nloss=NaXXXXN done\n'")
    (log,) = Path(daemon.socket.removeprefix("unix:")).parent.glob(f"runs/{run}/**/*.log")
    log.with_suffix(".dropped").write_text("11 15")
    notice = "-- bytes 11 to 15 of the log were truncated --"
    url = f"{daemon.url}/ui/#/runs/{run}/tasks/t"
    page.goto(url)
    page.locator(".log").get_by_text("N done").wait_for()
    assert page.locator(".log .line").all_text_contents() == ["one", "loss=Na", notice, "N done"]
    assert (
        downloaded(page).decode().replace(notice + "\n", "")
        == ffd_logs(daemon, run).decode()
        == "one\nloss=Na\nN done\n"
    )
    page.goto(f"{url}?search={quote('=na')}")
    page.get_by_text("1 matching line in the whole log").wait_for()
    assert page.locator(".log .line").all_text_contents() == ["loss=Na", notice]


def test_the_log_of_a_failure_moves_on_with_a_retry(daemon, page, tmp_path):
    script = f"echo attempt $FFD_ATTEMPT; test $FFD_ATTEMPT = 2 && until [ -e '{tmp_path}/go' ]; do sleep 0.1; done"
    run = finished(daemon, script)
    try:
        page.goto(f"{daemon.url}/ui/#/runs/{run}?tab=overview")
        page.get_by_role("link", name="Open the full log").click()
        page.locator(".log").get_by_text("attempt 1").wait_for()
        page.get_by_role("button", name="Retry task").click()
        page.locator("dialog button.primary").click()
        page.locator(".log").get_by_text("attempt 2").wait_for()
        page.get_by_role("status").get_by_text("Following").wait_for()

        page.get_by_label("Attempt").select_option("1")
        page.get_by_text("This is the log of attempt 1. The latest attempt is 2.").wait_for()
        assert (
            page.locator(".log .line").all_text_contents()
            == ffd_logs(daemon, run, "--attempt", 1).decode().splitlines()
        )
        assert not page.get_by_text("Following").count()
        chromium.screenshot(page, "log-earlier-attempt")
        page.get_by_role("link", name="Follow the latest attempt").click()
        page.locator(".log").get_by_text("attempt 2").wait_for()
    finally:
        (tmp_path / "go").touch()
        request(daemon.port, f"/api/v1/workflows/{run}/events", Accept="text/event-stream")
