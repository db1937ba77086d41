"""The program: its screens, one above the other, over one feed.

    app = Dashboard(client)       client: ffd.client.client.Client, or anything with its methods
    await app.run_async()

Never here: what a screen shows (`screens`), or a call to the daemon (`feed`).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from textual import events
from textual.app import App
from textual.binding import Binding
from textual.filter import LineFilter
from textual.widgets import Input

from ffd.errors import FfdError
from ffd.tui import state_styles
from ffd.tui.feed import Feed
from ffd.tui.screens.cluster import Daemon, Gpus, Nodes, Queue, Quotas, Shares
from ffd.tui.screens.describe import Describe
from ffd.tui.screens.frame import Frame
from ffd.tui.screens.help import Help
from ffd.tui.screens.logs import Logs
from ffd.tui.screens.overview import Pulse
from ffd.tui.screens.why import Why
from ffd.tui.screens.workflows import Workflows
from ffd.tui.widgets.question import Question
from ffd.view import refs, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client

PLACES: dict[str, Callable[[], Frame]] = {
    "pulse": Pulse, "workflows": Workflows, "queue": Queue, "nodes": Nodes, "gpus": Gpus, "shares": Shares,
    "quotas": Quotas, "daemon": Daemon,
}  # fmt: skip
ABOUT: dict[str, type[Why | Logs | Describe]] = {"why": Why, "logs": Logs, "describe": Describe}
PROJECT = re.compile(r"--project[ =]+(\S+)")  # before or behind the name, as on the command line
QUIT = ("q", "quit", "exit")  # as in other programs
TICK_S = 1.0  # ages on the screen are as exact as that


class Dashboard(App[None], inherit_bindings=False):
    """`name`: of the daemon, as its user calls it. `start`: what to show first, as in `go`. `is_readonly`: no key
    changes anything. `is_demo`: the cluster is simulated, and ends with the dashboard."""

    ENABLE_COMMAND_PALETTE = False
    BINDINGS = [
        Binding("w", "show('why')", "why"),
        Binding("l", "show('logs')", "logs"),
        Binding("d", "show('describe')", "describe"),
        Binding("colon", "go", "go to"),
        Binding("question_mark", "help", "keys"),
        Binding("ctrl+c", "quit", "quit", show=False, priority=True),
    ]

    def __init__(
        self,
        client: Client,
        *,
        name: str = "",
        start: str = "",
        is_readonly: bool = False,
        is_ascii: bool = False,
        is_demo: bool = False,
        now_ms: Callable[[], int] = terminal.now_ms,
    ) -> None:
        super().__init__(ansi_color=True)  # the terminal's own colours, whatever they are; none with NO_COLOR
        self.theme = "ansi-dark"
        self.feed = Feed(client, now_ms)
        self.now_ms = now_ms
        self.daemon_name = name
        self.is_readonly = is_readonly
        self.is_demo = is_demo
        self._start = start
        self._filters_of_ours: list[LineFilter] = [state_styles.AsciiOnly()] if is_ascii else []

    def get_line_filters(self) -> Sequence[LineFilter]:
        return [*super().get_line_filters(), *self._filters_of_ours]

    def on_mount(self) -> None:
        self.push_screen(Pulse())
        if self._start:
            self.call_later(self.go, self._start)
        self.run_worker(self.feed.watch_over(self.update_frame))
        self.set_interval(TICK_S, self.tick)

    def tick(self) -> None:
        """A second has passed."""
        for frame in self._shown():
            frame.tick()

    def update_frame(self) -> None:
        """The connection is other than it was."""
        for frame in self._shown():
            frame.update_frame()

    def _shown(self) -> list[Frame]:
        """The screen on top, unless that is a question. There is none while the program ends."""
        return [screen for screen in self.screen_stack[-1:] if isinstance(screen, Frame)]

    def may(self, verb: str) -> bool:
        """Whether the one who sits here can do that now."""
        caller = self.feed.caller
        return not self.is_readonly and self.feed.is_live and caller is not None and verb in caller.verbs

    # --------------------------------------------------------------------------------------------------------- keys

    async def on_event(self, event: events.Event) -> None:
        """A key is done with before the next one is looked at: of `:nodes`, typed at once, `s` suspends nothing."""
        if isinstance(event, events.Key) and not event.is_forwarded and not isinstance(self.focused, Input):
            bound = self.screen.active_bindings.get(event.key)
            if bound is not None:
                await self.run_action(bound.binding.action, bound.node)
        else:
            await super().on_event(event)

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """Keys that would do nothing are not there."""
        if action == "show":
            target = self.screen.target() if isinstance(self.screen, Frame) else None
            return target is not None and not isinstance(self.screen, ABOUT[str(parameters[0])])
        return action not in ("go", "help") or isinstance(self.screen, Frame)

    def action_show(self, what: str) -> None:
        """Why, logs or description of what the cursor is on."""
        if isinstance(self.screen, Frame) and (target := self.screen.target()) is not None:
            self.push_screen(ABOUT[what](target, self.screen.called()))

    def action_go(self) -> None:
        if isinstance(self.screen, Frame):
            self.screen.type(f"go to {', '.join(PLACES)}, or why, logs, describe REF [--project PROJECT]", "", self.go)

    def go(self, text: str) -> None:
        """`nodes`, `why llm.42/train`: show that."""
        word, _, ref = text.partition(" ")
        frame = self.screen
        assert isinstance(frame, Frame)
        near = [name for name in (*PLACES, *ABOUT) if name.startswith(word)] if word else []
        if word in QUIT:
            self.leave()
        elif not near:
            frame.say(f"there is no {word!r}: {', '.join((*PLACES, *ABOUT))}" if word else "")
        elif near[0] in PLACES:
            while isinstance(self.screen_stack[-2], Frame):
                self.pop_screen()
            if near[0] != "pulse":
                self.push_screen(PLACES[near[0]]())
        else:
            named = PROJECT.search(ref)
            ref, project = (ref.replace(named[0], " "), named[1]) if named else (ref, "")
            self.run_worker(self._show_named(frame, ABOUT[near[0]], ref.strip(), project))

    async def _show_named(self, frame: Frame, about: type[Why | Logs | Describe], ref: str, project: str) -> None:
        try:
            target = refs.parse(ref)
            if project:
                page = await self.feed.ask(lambda client: client.in_project(project).get(target.workflow))
                target = target._replace(workflow=str(page.id))
            self.push_screen(about(target, ref))
        except FfdError as error:
            frame.complain(error)

    def leave(self) -> None:
        """End the dashboard, when that is meant."""

        def end(is_sure: bool | None) -> None:
            if is_sure:
                self.exit()

        without = "The simulated cluster ends with it." if self.is_demo else "Workflows go on without it."
        self.push_screen(Question(f"Leave the dashboard? {without}"), end)

    def action_help(self) -> None:
        assert isinstance(self.screen, Frame)
        self.push_screen(Help(self.screen))
