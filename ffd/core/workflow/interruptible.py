"""Let other threads run during a long loop in compiled code.

The daemon builds a large workflow's objects in a thread, so that its event loop stays responsive. Only the interpreter
hands the GIL to a waiting thread, so a loop that mypyc compiled must take its items from this module, which is never
compiled.
"""

from collections.abc import Collection, Iterable
from typing import Final

SHORT_LOOP_COUNT: Final = 1_000


def interruptible[T](items: Collection[T]) -> Iterable[T]:
    """Return `items` in a form whose iteration lets other threads run."""
    return items if len(items) <= SHORT_LOOP_COUNT else (item for item in items)
