"""A pytest plugin that keeps the garbage collector from scanning the same objects over and over.

Importing the tests creates millions of objects that live until the session ends, so they are frozen.
"""

from __future__ import annotations

import gc

gc.set_threshold(50_000, 5, 10)


def pytest_collection_finish():
    gc.freeze()
