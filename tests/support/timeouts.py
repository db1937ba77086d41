"""A pytest plugin that extends a test's timeout to its teardown after a failure, and exempts installations from it."""

import signal
from collections.abc import Generator, Iterator
from contextlib import contextmanager

import pytest
from pytest_timeout import Settings

SETTINGS = pytest.StashKey[Settings]()


@contextmanager
def timeout_paused() -> Iterator[None]:
    """Stop the running test's timer, for an installation that has a time limit of its own."""
    remaining_s, _ = signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, remaining_s)


def pytest_timeout_set_timer(item: pytest.Item, settings: Settings) -> None:
    item.stash[SETTINGS] = settings


@pytest.hookimpl(wrapper=True)
def pytest_exception_interact(node: pytest.Item | pytest.Collector) -> Generator[None, object, object]:
    """Restart the timer, which pytest-timeout cancels at a failure. A teardown could otherwise hang forever."""
    result = yield
    if (settings := node.stash.get(SETTINGS, None)) and not settings.func_only:
        node.config.hook.pytest_timeout_cancel_timer(item=node)
        node.config.hook.pytest_timeout_set_timer(item=node, settings=settings)
    return result
