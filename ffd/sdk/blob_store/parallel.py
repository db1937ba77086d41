"""Run the blocking steps of a transfer in threads.

They are daemon threads, so that Ctrl-C does not wait for a request that is being retried.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, TypeVar

from ffd.errors import FfdError

if TYPE_CHECKING:
    from concurrent.futures import Future

T = TypeVar("T")
R = TypeVar("R")


def start(work: Callable[[], R]) -> Future[R]:
    """Call `work` in a new thread."""
    from concurrent.futures import Future  # loads `logging`, which a task without transfers does not need

    result: Future[R] = Future()

    def run() -> None:
        try:
            result.set_result(work())
        except (FfdError, OSError) as error:
            result.set_exception(error)
        finally:
            result.cancel()  # has an effect only after an unexpected exception, which the thread prints

    threading.Thread(target=run, name="ffd-blobs", daemon=True).start()
    return result


def map_in_order(work: Callable[[T], R], inputs: Iterable[T], count: int) -> Iterator[R]:
    """Yield `work(input)` for each input in order, running `count` at once."""
    running: deque[Future[R]] = deque()
    for value in inputs:
        running.append(start(partial(work, value)))
        if len(running) == count:
            yield running.popleft().result()
    while running:
        yield running.popleft().result()


def read_ahead(next_batch: Callable[[], list[T]]) -> Iterator[T]:
    """Yield the items of batches until one is empty. Each batch is prepared while the previous one is being used."""
    batch = next_batch()
    while batch:
        following = start(next_batch)
        yield from batch
        batch = following.result()
