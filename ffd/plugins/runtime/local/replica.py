"""A replica that the local runtime follows: its names, how far it is, and how it is stopped: notice and TERM, then KILL
when its grace is over.

Called by `local`. Never here: how it starts, or what it leaves behind.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from functools import partial

import msgspec

from ffd.plugins.runtime.local.prepare import STOP
from ffd.plugins.runtime.local.records import Key
from ffd.plugins.runtime.local.supervisor_client import WardenLink


class Replica(msgspec.Struct, eq=False):
    """One that lives, or is being started or ended. `name`: of its record; `own`: what the names of its files begin
    with. `request`: to start it; only until it has. `is_over`: its main process is gone and the rest is being ended.
    `kill_at_s`: loop time, 0 = it is not being stopped."""

    key: Key
    name: str
    own: str
    pid: int = 0
    request: bytes = b""
    is_over: bool = False
    kill_at_s: float = 0
    kill_timer: asyncio.TimerHandle | None = None
    retry_timer: asyncio.TimerHandle | None = None

    def stop(self, warden: WardenLink, grace_ms: int, reason: str) -> None:
        """Of several graces the one that ends first counts. Its exit then has the rest looked for."""
        loop = asyncio.get_running_loop()
        kill_at_s = loop.time() + grace_ms / 1000
        if self.is_over or (self.kill_at_s and self.kill_at_s <= kill_at_s):
            return
        is_first, self.kill_at_s = not self.kill_at_s, kill_at_s
        if self.kill_timer is not None:
            self.kill_timer.cancel()
        if is_first:
            self._notify(reason)
        kill = partial(warden.signal, self.name, signal.SIGKILL)
        if grace_ms <= 0:
            kill()
            return
        self.kill_timer = loop.call_at(kill_at_s, kill)
        if is_first:
            warden.signal(self.name, signal.SIGTERM)

    def _notify(self, reason: str) -> None:
        """A courtesy: a full disk must not keep a replica alive."""
        path = f"{self.own}{STOP}"
        with contextlib.suppress(OSError):
            with open(f"{path}.new", "w", encoding="utf-8") as file:
                file.write(reason)
            os.replace(f"{path}.new", path)

    def close(self) -> None:
        """Stop following it."""
        for timer in (self.kill_timer, self.retry_timer):
            if timer is not None:
                timer.cancel()
