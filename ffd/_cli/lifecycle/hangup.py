"""Let a command outlive its terminal for long enough to hand its daemon's work over."""

from __future__ import annotations

import asyncio
import errno
import io
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, redirect_stderr, redirect_stdout
from typing import Any

HANGUP_WAIT_S = 0.1  # At logout, systemd sends SIGHUP just after SIGTERM.


class _Output(io.FileIO):
    """An output stream that discards what it cannot write because the terminal is gone."""

    def write(self, data: Any, /) -> int:
        try:
            return super().write(data)
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return len(data)


def ignore(number: int, frame: object) -> None:
    """Ignore a signal. Unlike SIG_IGN, this handler is not inherited by child processes."""


@contextmanager
def ignoring_signals() -> Iterator[None]:
    """Ignore SIGINT and SIGTERM during the block."""
    with ExitStack() as stack:
        for number in (signal.SIGINT, signal.SIGTERM):
            stack.callback(signal.signal, number, signal.signal(number, ignore))
        yield


@contextmanager
def surviving_hangup(on_hangup: Callable[[], None]) -> Iterator[None]:
    """Call `on_hangup` if SIGHUP arrives during the block, except under nohup.

    Also ignore failed writes to the terminal, which can close before the signal arrives.
    """
    loop = asyncio.get_running_loop()
    is_hung_up = False

    def handle(number: int, frame: object) -> None:
        nonlocal is_hung_up
        is_hung_up = True
        loop.call_soon_threadsafe(on_hangup)

    def terminate_unless_hung_up(number: int, frame: object) -> None:
        time.sleep(HANGUP_WAIT_S)
        if not is_hung_up:
            signal.signal(number, signal.SIG_DFL)
            signal.raise_signal(number)

    with ExitStack() as stack:
        if signal.getsignal(signal.SIGHUP) == signal.SIG_DFL:
            signal.signal(signal.SIGHUP, handle)
            stack.callback(signal.signal, signal.SIGHUP, signal.SIG_DFL)
        if signal.getsignal(signal.SIGTERM) == signal.SIG_DFL:
            signal.signal(signal.SIGTERM, terminate_unless_hung_up)
            stack.callback(signal.signal, signal.SIGTERM, signal.SIG_DFL)
        for stream, redirect in ((sys.stdout, redirect_stdout), (sys.stderr, redirect_stderr)):
            if stream in (sys.__stdout__, sys.__stderr__) and stream is not None and stream.isatty():
                stream.flush()
                buffer = io.BufferedWriter(_Output(stream.fileno(), "w", closefd=False))
                text = io.TextIOWrapper(buffer, stream.encoding, stream.errors, line_buffering=True)
                stack.callback(text.flush)
                stack.enter_context(redirect(text))
        yield
