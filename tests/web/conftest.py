"""Fixtures for the tests of the web interface."""

import pytest
from support.web import chromium


@pytest.fixture(scope="module")
def browser():
    with chromium.running() as running:
        yield running


@pytest.fixture
def page(browser):
    with chromium.new_page(browser) as opened:
        yield opened
