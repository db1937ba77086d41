"""Headless Chromium from the PATH, driven by Playwright, which is installed into the tests' cache on first use."""

import importlib
import os
import shutil
import sys
from contextlib import contextmanager
from pathlib import Path

import pytest
import uv

from support.servers.lifecycle import installed, run

PLAYWRIGHT = "playwright==1.66.1"
TIMEOUT_MS = 90_000
# Names that end in .test lead to this machine, and all others nowhere.
HOST_RULES = "MAP *.test 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1, EXCLUDE localhost"
FLAGS = ["--disable-gpu", "--disable-quic", "--no-proxy-server", f"--host-resolver-rules={HOST_RULES}"]


def _install(directory):
    run(uv.find_uv_bin(), "pip", "install", "--python", sys.executable, "--target", directory, PLAYWRIGHT)


@contextmanager
def running():
    """Yield a Playwright `Browser`. While it runs, this thread cannot start another event loop."""
    program = shutil.which("chromium") or shutil.which("chromium-browser")
    if not program:
        pytest.skip("the browser tests need chromium on the PATH")
    name = f"{PLAYWRIGHT.replace('==', '-')}-{sys.implementation.cache_tag}"
    sys.path.append(str(installed(name, "playwright/__init__.py", _install)))
    with importlib.import_module("playwright.sync_api").sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=FLAGS, timeout=TIMEOUT_MS)
        try:
            yield browser
        finally:
            browser.close()


@contextmanager
def new_page(browser, **options):
    """Yield a Playwright `Page` with an empty profile. Fail if a script throws or violates the security policy."""
    defaults = {"viewport": {"width": 1360, "height": 860}, "ignore_https_errors": True, "locale": "en-US"}
    errors = []

    def note_violation(message):
        if "Content Security Policy" in message.text or "Trusted" in message.text:
            errors.append(message.text)

    with browser.new_context(**defaults | options) as context:
        context.set_default_timeout(TIMEOUT_MS)
        context.on("weberror", lambda failure: errors.append(failure.error.stack or failure.error.message))
        context.on("console", note_violation)
        yield context.new_page()
    assert not errors, errors


@contextmanager
def next_view(page):
    """Wait, at the end of the block, until the view that was shown at its start has been replaced.

    Playwright returns before the page has handled a new fragment, so the old view could match the next locator.
    """
    page.locator("#page > *").evaluate("view => view.toggleAttribute('data-old', true)")
    yield
    page.locator("#page > [data-old]").wait_for(state="detached")


def screenshot(page, name, **options):
    """Save the page as NAME.png if the variable SCREENSHOTS names a directory."""
    if directory := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=Path(directory) / f"{name}.png", **options)
