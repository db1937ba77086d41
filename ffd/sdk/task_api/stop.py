"""Detect graceful shutdown requests, for `ffd.should_stop` and `ffd.stop_reason`.

A stop request can arrive in three ways:

- The runtime writes the reason to `$FFD_STOP_FILE`.
- The daemon includes the reason in its response to a heartbeat.
- The process receives SIGTERM.
"""

from __future__ import annotations

import os
import signal
import threading
from types import FrameType

MAX_REASON_BYTES = 200


class StopNotice:
    """A record of whether this task attempt has been asked to stop, and why.

    `path` is the file in which the runtime writes the reason (`$FFD_STOP_FILE`). The first reason from that file or
    from the daemon is final. SIGTERM gives the generic reason `terminated`, which applies only until a specific reason
    arrives.
    """

    def __init__(self, path: str) -> None:
        self._path = path
        self._reason = ""
        self._is_terminated = False
        self._mask_at_fork: set[int] | None = None

    def tell(self, reason: str) -> None:
        """Record a stop reason from the daemon, unless a reason is already recorded."""
        if reason and not self._reason:
            self._reason = reason

    def reason(self) -> str:
        """Return the stop reason, or "" if no stop was requested. Each poll costs one `stat` system call."""
        if not self._reason and self._path and os.path.exists(self._path):
            self._reason = self._read() or "stop"
        return self._reason or ("terminated" if self._is_terminated else "")

    def _read(self) -> str:
        try:
            with open(self._path, "rb") as file:
                return file.read(MAX_REASON_BYTES).decode("utf-8", "replace").strip()
        except OSError:
            return ""

    def catch_sigterm(self) -> None:
        """Install a handler that treats SIGTERM as a stop request.

        Runtimes send SIGTERM with a stop request, and SIGKILL after the grace period. The handler keeps the process
        alive in between, so that it can react to `should_stop()`.

        This method does nothing outside the main thread, or if the program already handles SIGTERM. Forked children
        revert to the default handler. The handler of `ray.init`, which only exits, does not count as the program's.
        """
        if not _in_main_thread():
            return
        handler = signal.getsignal(signal.SIGTERM)
        if handler is signal.SIG_DFL or _is_from_ray_init(handler):
            signal.signal(signal.SIGTERM, self._on_sigterm)

    def release_sigterm(self) -> None:
        """Restore the default SIGTERM handler if the SDK's handler is installed."""
        if _in_main_thread() and self._has_sigterm():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)

    def before_fork(self) -> None:
        """Block SIGTERM during a fork if the SDK's handler is installed.

        Python discards signals that a child receives immediately after a fork. Blocking delays the signal instead, so
        that the child still exits if its parent calls `terminate()` right away.
        """
        if self._has_sigterm():
            self._mask_at_fork = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})

    def after_fork(self, in_child: bool) -> None:
        mask, self._mask_at_fork = self._mask_at_fork, None
        if mask is not None:
            if in_child:
                signal.signal(signal.SIGTERM, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def _has_sigterm(self) -> bool:
        return signal.getsignal(signal.SIGTERM) == self._on_sigterm

    def _on_sigterm(self, _number: int, _frame: FrameType | None) -> None:
        self._is_terminated = True


def _is_from_ray_init(handler: object) -> bool:
    module, name = getattr(handler, "__module__", ""), getattr(handler, "__qualname__", "")
    return module == "ray._private.worker" and name.startswith("init.")


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()
