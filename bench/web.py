"""Measure how fast the web interface's views load in Chromium, and the daemon's CPU use for 50 open pages.

The baseline of each large view is the same view of a small run. Every load starts with an empty browser cache, and ends
when the data is on the page. The 50 pages are not 50 tabs, which would starve the daemon of CPU time: the requests that
four real pages make while they stay open are recorded, and 50 clients repeat them with the same timing.
"""

import asyncio
import importlib
import statistics
import sys
import time
from pathlib import Path
from typing import Any

import aiohttp
import anyio

from bench.daemon import Daemon, document, scratch, until_idle
from bench.table import show, verdict

ITEMS_COUNT, LOG_BYTES, POINTS_COUNT, PAGES_COUNT = 100_000, 64 << 20, 1_000_000, 50
LOADS_COUNT = 5
RECORD_S = 20.0
CURVE = "import ffd, sys\nfor step in range(int(sys.argv[1])): ffd.progress(step, loss=1 / (step + 3))"
READY = "#page[data-ready]"
# The label, the fragment with a place for "small" or "large", and an element that shows the data.
VIEWS = (
    ("a run with many items", "#/runs/items-{}.1?tab=overview", ".graph .node"),
    ("the list of its items", "#/runs/items-{}.1/tasks/t", ".items tbody tr"),
    ("the attempts of one item", "#/runs/items-{}.1/tasks/t?item=7&tab=attempts", ".attempts tbody tr"),
    ("the end of a long log", "#/runs/log-{}.1/tasks/t?tab=logs", ".log .line"),
    ("a long curve", "#/runs/curve-{}.1/tasks/t?tab=curves", ".chart[data-points]"),
)
OPEN_PAGES = ("#/runs", "#/runs/live.1?tab=overview", "#/runs/live.1/tasks/t?tab=logs", "#/cluster")
Recording = list[tuple[float, str]]  # the time and the URL of each request


async def fill(real: Daemon, virtual: Daemon, divisor: int) -> None:
    """Start both daemons and run the workflows. Only the virtual runtime can run 100,000 items quickly."""
    await real.start()
    await virtual.start()
    async with real.client() as client, virtual.client() as simulated:
        for size, part in (("small", 10_000), ("large", divisor)):
            matrix = {"a": list(range(10)), "b": list(range(ITEMS_COUNT // part // 10))}
            await simulated.submit(document(f"items-{size}", {"t": {"run": "a", "matrix": matrix}}))
            log = f"seq -f 'step %.0f of the training run, loss 0.123456' 1 9999999 | head -c {LOG_BYTES // part}"
            await client.submit(document(f"log-{size}", {"t": {"run": f"{log} || true"}}))
            command = [sys.executable, "-c", CURVE, str(POINTS_COUNT // part)]
            await client.submit(document(f"curve-{size}", {"t": {"command": command}}))
        for index in range(50):  # a full page of runs
            await client.submit(document("short", {"t": {"run": f"echo {index}"}}))
        await until_idle(client, "0.0")
        await until_idle(simulated, "0.0")
        await client.submit(document("live", {"t": {"run": "while sleep 1; do date; done"}}))


async def cancel_live(real: Daemon) -> None:
    async with real.client() as client:
        await client.cancel("live.1")
        await until_idle(client, "0.0")


def load(browser: Any, url: str, selector: str) -> tuple[float, int]:
    """Open a view, and return the seconds until it shows data, and the bytes that were transferred."""
    with browser.new_context() as context:
        page = context.new_page()
        page.add_init_script(
            f"new MutationObserver(() => {{ if (document.querySelector({selector!r})) window.shownMs ??= "
            "performance.now() }).observe(document, { subtree: true, childList: true, attributes: true })"
        )
        page.goto(url)
        page.locator(selector).first.wait_for(state="attached", timeout=120_000)
        size = "performance.getEntries().reduce((sum, entry) => sum + (entry.transferSize ?? 0), 0)"
        shown_ms, size_bytes = page.evaluate(f"() => [window.shownMs, {size}]")
        return shown_ms / 1000, size_bytes


def record(browser: Any, url: str, seconds: float) -> Recording:
    with browser.new_context() as context:
        page, requests = context.new_page(), []
        page.goto(url)
        page.locator(READY).wait_for(timeout=120_000)
        page.wait_for_timeout(1000)
        began_s = time.monotonic()
        page.on("request", lambda request: requests.append((time.monotonic() - began_s, request.url)))
        page.wait_for_timeout(seconds * 1000)
        return list(requests)


async def cpu_percent(server: Daemon, recordings: list[Recording], seconds: float) -> float:
    """Return the daemon's CPU use while one client repeats each recording."""

    async def repeat(recording: Recording, shift_s: float) -> None:
        async with aiohttp.ClientSession(headers={"Sec-Fetch-Mode": "cors"}, raise_for_status=True) as session:
            for at_s, url in sorted(((at_s + shift_s) % seconds, url) for at_s, url in recording):
                await asyncio.sleep(began_s + at_s - time.monotonic())
                async with session.get(url) as response:
                    await response.read()

    before_s, began_s = server.cpu_s(), time.monotonic()
    clients = (repeat(each, seconds * index / len(recordings)) for index, each in enumerate(recordings))
    await asyncio.gather(asyncio.sleep(seconds), *clients)
    return 100 * (server.cpu_s() - before_s) / (time.monotonic() - began_s)


def measure_loads(browser: Any, real_url: str, virtual_url: str, loads_count: int) -> None:
    load(browser, real_url, READY)  # a new browser is slow
    loads = [load(browser, real_url, ".runs tbody tr") for _ in range(loads_count)]
    first_s, size_kb = statistics.median(each[0] for each in loads), max(each[1] for each in loads) / 1000
    rows = [
        ("first view with data", f"{first_s:.2f} s", verdict(first_s, 1, less=True)),
        ("  transferred", f"{size_kb:.0f} KB", verdict(size_kb, 300, less=True)),
    ]
    for label, fragment, selector in VIEWS:
        url = (virtual_url if "items" in fragment else real_url) + fragment
        times = [
            [load(browser, url.format(size), selector)[0] for size in ("small", "large")] for _ in range(loads_count)
        ]
        small_s, large_s = map(statistics.median, zip(*times, strict=True))
        remark = (
            f"{large_s / small_s:.1f} times a small one ({small_s:.2f} s): {verdict(large_s / small_s, 2, less=True)}"
        )
        rows += [(label, f"{large_s:.2f} s", remark), ("  the daemon's first read", f"{times[0][1]:.2f} s", "")]
    show(rows)


def main(divisor: str = "1") -> None:
    sys.path.append(str(Path(__file__).parents[1] / "tests"))
    chromium = importlib.import_module("support.web.chromium")
    ports = importlib.import_module("support.servers.lifecycle").free_ports(2)
    real_url, virtual_url = (f"http://127.0.0.1:{port}" for port in ports)
    loads_count, seconds = (LOADS_COUNT, RECORD_S) if divisor == "1" else (1, RECORD_S / 4)
    with scratch() as real_dir, scratch() as virtual_dir:
        real = Daemon(Path(real_dir), "--http", real_url, "--pretend", "64x8:H100")
        virtual = Daemon(Path(virtual_dir), "--http", virtual_url, "--runtime", "virtual")
        try:
            anyio.run(fill, real, virtual, int(divisor))
            try:
                with chromium.running() as browser:
                    measure_loads(browser, f"{real_url}/ui/", f"{virtual_url}/ui/", loads_count)
                    recordings = [record(browser, f"{real_url}/ui/{fragment}", seconds) for fragment in OPEN_PAGES]
                pages = [recordings[index % len(recordings)] for index in range(PAGES_COUNT)]
                idle, busy = (anyio.run(cpu_percent, real, each, seconds) for each in ([], pages))
            finally:
                anyio.run(cancel_live, real)
        finally:
            real.stop()
            virtual.stop()
    show([
        ("daemon CPU, no page (baseline)", f"{idle:.1f}%", ""),
        (f"daemon CPU, {PAGES_COUNT} open pages", f"{busy:.1f}%", verdict(busy, 10, less=True)),
        ("  requests a second", f"{sum(map(len, pages)) / seconds:.0f}", ""),
    ])  # fmt: skip
