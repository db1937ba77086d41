"""Delay ctrl+z (SIGTSTP) until the command has left its daemon.

Bash sends SIGTERM to its stopped jobs when it exits, which would cancel a workflow that the command still follows. A
stopped command would also keep a temporary daemon from exiting.
"""

import asyncio
import signal
from contextlib import ExitStack

import anyio


class DelayedStop:
    """A context manager that postpones ctrl+z until the end of its block. Call `intercept` to activate it."""

    def __init__(self) -> None:
        self.scope = anyio.CancelScope()  # cancelled by ctrl+z
        self._handlers = ExitStack()
        self._must_stop = False

    def intercept(self) -> None:
        if signal.getsignal(signal.SIGTSTP) != signal.SIG_DFL:
            return
        loop = asyncio.get_running_loop()

        def handle(number: int, frame: object) -> None:
            # If a script runs the command, the shell prompts at once, so `bg` or `fg` can precede the stop.
            self._must_stop = number == signal.SIGTSTP
            if self._must_stop:
                signal.signal(number, signal.SIG_DFL)  # If a pager blocks the loop, a second ctrl+z still works.
                loop.call_soon_threadsafe(self.scope.cancel)

        for number in (signal.SIGTSTP, signal.SIGCONT):
            self._handlers.callback(signal.signal, number, signal.signal(number, handle))

    def __enter__(self) -> DelayedStop:
        return self

    def __exit__(self, *exception: object) -> None:
        self._handlers.close()
        if self._must_stop:
            signal.raise_signal(signal.SIGTSTP)
