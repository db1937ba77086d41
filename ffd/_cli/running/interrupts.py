"""Handle ctrl+c (SIGINT) and SIGTERM while a command follows a workflow.

In an interactive session, ctrl+c asks whether to detach, cancel the workflow or keep watching. Without a terminal, or
with --no-input, it cancels the workflow and waits for it to end, so that stopping a CI job also stops its tasks.
SIGTERM cancels without asking, unless the terminal has closed. A second signal exits immediately.
"""

from __future__ import annotations

import signal
import sys
from contextlib import ExitStack
from typing import TYPE_CHECKING, Literal

import anyio

from ffd._cli import exit_codes
from ffd._cli.lifecycle.hangup import HANGUP_WAIT_S
from ffd._view import terminal
from ffd.errors import Refusal, Unavailable

if TYPE_CHECKING:
    from ffd._cli.running.progress import Follower
    from ffd.client._client import Client

QUESTION = "ctrl+c: [d]etach and leave the workflow running, [c]ancel it, or press Enter to keep watching: "


class Interrupts:
    """The signal handler that runs while a command follows a workflow.

    Attributes:
        exit_reason: "detached" if the user chose to detach, "interrupted" after a second signal, and otherwise "".
        pressed: Whether a signal is already being handled.
    """

    def __init__(self, may_ask: bool) -> None:
        self.may_ask = may_ask
        self.exit_reason: Literal["", "detached", "interrupted"] = ""
        self.pressed = False
        self._wants_cancel = False
        self._is_hung_up = False
        self._hangup_scope: anyio.CancelScope | None = None

    def until_hangup(self) -> anyio.CancelScope:
        """Return a context manager that cancels the code in its block once the terminal has closed."""
        self._hangup_scope = anyio.CancelScope()
        if self._is_hung_up:
            self._hangup_scope.cancel()
        return self._hangup_scope

    def hang_up(self) -> None:
        self._is_hung_up = True
        if self._hangup_scope is not None:
            self._hangup_scope.cancel()

    async def listen(self, client: Client, follower: Follower, scope: anyio.CancelScope) -> None:
        """Handle SIGINT and SIGTERM while `follower` displays a workflow's progress.

        The first signal prompts the user if it is SIGINT and prompts are allowed. Otherwise it cancels the workflow. If
        the user chooses to detach (leave the workflow running) or sends a second signal, cancel `scope` to end the
        display.
        """
        async with anyio.create_task_group() as group:
            if self._wants_cancel:  # The last daemon went away before the workflow had ended.
                group.start_soon(self._cancel, client, follower)
            elif self.pressed:
                group.start_soon(self._ask, client, follower, scope)
            with ExitStack() as stack:
                for number in (signal.SIGINT, signal.SIGTERM):  # The receiver would leave the default handlers.
                    stack.callback(signal.signal, number, signal.getsignal(number))
                signals = stack.enter_context(anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM))
                async for signum in signals:
                    if signum == signal.SIGTERM:
                        await anyio.sleep(HANGUP_WAIT_S)
                    if self.pressed:
                        self._stop_following("interrupted", scope)
                    elif self.may_ask and signum == signal.SIGINT:
                        self.pressed = True
                        group.start_soon(self._ask, client, follower, scope)
                    else:
                        self.pressed = True
                        group.start_soon(self._cancel, client, follower)

    def _stop_following(self, reason: Literal["detached", "interrupted"], scope: anyio.CancelScope) -> None:
        self.exit_reason = reason
        scope.cancel()

    async def _ask(self, client: Client, follower: Follower, scope: anyio.CancelScope) -> None:
        follower.view.pause()
        print(f"\n{QUESTION}", end="", file=sys.stderr, flush=True)
        await anyio.wait_readable(sys.stdin)
        try:
            answer = sys.stdin.readline().strip().lower()[:1]
        except OSError:  # The terminal has closed.
            answer = ""
        if answer == "d":
            self._stop_following("detached", scope)
            return
        follower.view.resume()
        if answer == "c":
            await self._cancel(client, follower)
        else:
            self.pressed = False

    async def _cancel(self, client: Client, follower: Follower) -> None:
        """Ask the daemon to cancel the workflow. The command keeps showing progress until the workflow ends."""
        self._wants_cancel = True
        terminal.say(f"cancelling {follower.handle}; press ctrl+c again to exit immediately")
        try:
            await client.cancel(follower.ref)
        except (Refusal, Unavailable) as error:
            for line in exit_codes.format_error(error):
                terminal.say(line)
