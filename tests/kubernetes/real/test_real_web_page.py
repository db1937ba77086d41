"""Read a pod's log and artifacts in the web interface, on a real kubelet, and compare them with the commands."""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.web import chromium

pytestmark = [pytest.mark.full, pytest.mark.server]

TASK = {
    "run": "echo started; until [ -e /runs/go ]; do sleep 0.2; done; seq 1000 > model.bin; echo finished",
    "volumes": VOLUMES,
    "artifacts": {"model": {"path": "model.bin", "store": True}},
}


@pytest.mark.timeout(900)
def test_a_page_follows_the_log_of_a_pod_and_saves_its_files(tmp_path: Path) -> None:
    with chromium.running():  # This installs Playwright, for which the namespaces have no network, or skips the test.
        pass
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    with real_cluster(directory, 1) as plane:
        daemon = configure_daemon(plane, directory, f'image = "{BUSYBOX}"\nclaims = ["runs"]\n')
        anyio.run(daemon.start)
        try:
            with web_link(daemon) as link, chromium.running() as browser, chromium.new_page(browser) as page:
                check_pages(daemon, link, page, directory)
        finally:
            daemon.stop()


def command(daemon: RealDaemon, *arguments: str) -> list[str]:
    return [sys.executable, "-m", "ffd", *arguments, "--address", daemon.address]


@contextmanager
def web_link(daemon: RealDaemon) -> Iterator[str]:
    with subprocess.Popen(command(daemon, "web", "--no-browser"), stdout=subprocess.PIPE, text=True) as web:
        try:
            assert web.stdout is not None
            yield web.stdout.readline().strip()
        finally:
            web.kill()


def check_pages(daemon: RealDaemon, link: str, page: Any, directory: Path) -> None:
    def ffd(*arguments: str) -> bytes:
        return subprocess.run(command(daemon, *arguments), check=True, stdout=subprocess.PIPE).stdout

    def download() -> bytes:
        with page.expect_download() as started:
            page.get_by_role("button", name="Download").click()
        return Path(started.value.path()).read_bytes()

    (directory / "w.json").write_text(json.dumps({"name": "pod", "tasks": {"t": TASK}}))
    ffd("submit", "w.json")
    page.goto(f"{link.partition('#')[0]}#/runs/pod.1/tasks/t?tab=logs")
    page.locator(".log .line", has_text="started").wait_for()
    (directory / "runs/go").touch()
    page.locator(".log .line", has_text="finished").wait_for()
    page.locator("header .badge", has_text="succeeded").wait_for()
    saved, printed = download(), ffd("logs", "pod.1/t")
    assert saved == printed and b"started\nfinished\n" in saved, (saved, printed)

    page.set_viewport_size({"width": 390, "height": 800})
    with chromium.next_view(page):
        page.get_by_role("link", name="Artifacts").click()
    ffd("artifact", "get", "pod.1/t", "model", "saved")
    assert download() == Path("saved").read_bytes() == "".join(f"{number}\n" for number in range(1, 1001)).encode()
    chromium.screenshot(page, "pod-artifacts-390")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
