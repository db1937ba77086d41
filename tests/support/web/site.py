"""The pages of a daemon beside its command line, for the tests that compare the two."""

import json
import os

from support.forked_cli import run_ffd
from support.web import chromium

PHONE = {"width": 390, "height": 800}


class Site:
    """A daemon's pages, and the command line of its own user in `directory`."""

    def __init__(self, daemon, directory):
        self.daemon = daemon
        self.directory = directory

    @property
    def env(self):
        return {**os.environ, "FFD_ADDRESS": self.daemon.socket}

    def ffd(self, *words, **variables):
        return run_ffd(*words, env=self.env | variables, cwd=self.directory)

    def json(self, *words):
        done = self.ffd(*words, "-o", "json")
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    def submit(self, document, *options):
        (self.directory / "flow.json").write_text(json.dumps(document))
        done = self.ffd("submit", "flow.json", *options)
        assert done.returncode == 0, done.stderr

    def run(self, document, *options):
        self.submit(document, *options)
        self.ffd("wait", document["name"])

    def open(self, page, path):
        page.goto("about:blank")
        page.goto(f"{self.daemon.url}/ui/#/{path}")
        page.locator("#page[data-ready]").wait_for()


def click(scope, name):
    scope.get_by_role("button", name=name, exact=True).click()


def facts(page, title):
    card = page.locator("section.card", has=page.get_by_role("heading", name=title, exact=True))
    card.wait_for()
    return dict(zip(card.locator("dt").all_inner_texts(), card.locator("dd").all_inner_texts(), strict=True))


def look(page, name):
    """Save pictures for a laptop and a phone, if the variable SCREENSHOTS is set."""
    for size in (PHONE, {"width": 1280, "height": 800}):
        page.set_viewport_size(size)
        chromium.screenshot(page, f"{name}-{size['width']}")
