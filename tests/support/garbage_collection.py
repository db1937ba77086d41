"""A pytest plugin that keeps the garbage collector from scanning the same objects over and over.

Importing the tests creates millions of objects that live until the session ends, so they are frozen.

Each daemon that a test starts freezes the heap again. That would keep the garbage of earlier tests, including their
finished asyncio tasks, which `asyncio.all_tasks` scans whenever a loop closes. So garbage is collected first.
"""

import gc

gc.set_threshold(50_000, 5, 10)


def pytest_collection_finish():
    freeze = gc.freeze

    def collect_and_freeze():
        gc.collect()
        freeze()

    freeze()
    gc.freeze = collect_and_freeze
