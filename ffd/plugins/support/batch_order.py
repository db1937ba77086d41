"""The lock with which the daemon keeps the submissions of one API request in order, while it reads their files.

`api.submit.submission` sets the context variable to one lock for the whole request. `daemon.backend.command_sender`
holds that lock while it checks each submission.
"""

import asyncio
from contextvars import ContextVar

batch_order: ContextVar[asyncio.Lock | None] = ContextVar("batch_order", default=None)
