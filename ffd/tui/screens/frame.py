"""What all screens have: the connection above, the way here, the keys below, and a line to type in.

ffd prod-a │ 312 workflows │ 47 ready │ 1,204 running │ ● live, 3 ms
workflows › llm.42                                   running  1-50 of 64
(the screen)
enter open  w why  l logs  d describe  x cancel  : go to  ? keys  esc back
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator, Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, ClassVar, cast

from rich.text import Text
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.screen import Screen
from textual.widget import Widget
from textual.widgets import Input

from ffd.errors import FfdError
from ffd.tui import state_styles
from ffd.tui.actions import Action
from ffd.tui.widgets.bars import Bar, Part
from ffd.tui.widgets.lines import Lines
from ffd.tui.widgets.question import Question
from ffd.view import terminal
from ffd.view.refs import Target

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.client.live_client import LivePage
    from ffd.tui.app import Dashboard
    from ffd.tui.feed import Feed

SLOW_MS = 1_000  # an answer that takes longer is worth a word
SAID_S = 6.0  # how long a result is shown
LEAD_ON = ("open", "why", "logs", "go to", "keys", "back")  # keys that are left out last


class Frame(Screen[None], inherit_bindings=False):
    """A screen of the dashboard. Subclasses give the body, and what `target` the cursor is on."""

    DEFAULT_CSS = """
    Frame Input { height: 1; border: none; padding: 0; }
    """
    BINDINGS = [
        Binding("escape", "back", "back"),
        Binding("q", "back", "back", show=False),
        Binding("tab", "app.focus_next", "next part of the screen", show=False),
    ]

    crumb = ""
    actions: ClassVar[tuple[Action, ...]] = ()

    def __init__(self) -> None:
        super().__init__()
        self._typed: Callable[[str], None] | None = None
        self._typed_from: Widget | None = None  # had the keys before
        self._said = ""
        self._is_on_top = asyncio.Event()
        self._is_on_top.set()
        self._connection, self._way, self._keys = Bar(" │ "), Bar("  "), Bar("  ")
        self._prompt = Input(compact=True)
        self._prompt.display = False

    def body(self) -> Iterator[Widget]:
        """What is between the bars. The first `Lines` has the keys."""
        raise AssertionError("each screen has one")

    def target(self) -> Target | None:
        """What `why`, `logs` and `describe` are about now."""
        return None

    def called(self) -> str:
        """The name of that, for those who know where they are."""
        return ""

    def facts(self) -> list[Part]:
        """What stands behind the way here: counts, filters."""
        return []

    def twin(self) -> str:
        """The command that prints the same as text."""
        return ""

    @property
    def dashboard(self) -> Dashboard:
        return cast("Dashboard", self.app)

    @property
    def feed(self) -> Feed:
        return self.dashboard.feed

    def compose(self) -> ComposeResult:
        yield self._connection
        yield self._way
        yield from self.body()
        yield self._keys
        yield self._prompt

    async def live(self, kind: type[Any], *where: str, **query: Any) -> AsyncGenerator[LivePage[Any], None]:
        """As `Feed.live`. While another screen covers this one, nobody is asked for what nobody sees."""
        while True:
            await self._is_on_top.wait()
            async with aclosing(self.feed.live(kind, *where, **query)) as pages:
                async for page in pages:
                    yield page
                    if not self._is_on_top.is_set():
                        break

    def on_screen_suspend(self) -> None:
        self._is_on_top.clear()

    def on_screen_resume(self) -> None:
        self._is_on_top.set()
        if not isinstance(self.focused, Lines):
            for first in self.query(Lines)[:1]:  # none while the program ends
                first.focus()
        self.tick()

    # -------------------------------------------------------------------------------------------------------- frame

    def tick(self) -> None:
        """Time has passed."""
        for lines in self.query(Lines):
            lines.update_lines(is_later=True)
        self.update_frame()

    def update_frame(self) -> None:
        """The connection, the cursor or the facts are other than they were."""
        for lines in self.query(Lines):
            lines.dim(not self.feed.is_live)
        name, is_demo = self.dashboard.daemon_name, self.dashboard.is_demo
        self._connection.show(
            [
                *connection(self.feed, "simulated cluster" if is_demo else name, self.dashboard.now_ms()),
                Part("read-only" if self.dashboard.is_readonly else "", worth=6),
                Part(name if is_demo else "", state_styles.DIM, worth=2),  # for the other commands, in another terminal
            ]
        )
        stack = [screen.crumb for screen in self.app.screen_stack if isinstance(screen, Frame)]
        error = self.feed.error
        lost = (
            [Part(error.message, state_styles.WARNING, worth=1), Part(error.hint, state_styles.WARNING, worth=8)]
            if error
            else []
        )
        twin = Part(f"$ {self.twin()}" if self.twin() else "", state_styles.DIM, worth=0)
        self._way.show([Part(" › ".join(stack), state_styles.BOLD, worth=9), *self.facts(), *lost, twin])
        self._keys.show([Part(self._said, state_styles.WARNING)] if self._said else self.keys())

    def keys(self) -> list[Part]:
        """The keys that work here. On a narrow terminal those stay that lead on; `?` lists them all."""
        shown = {}
        for active in self.active_bindings.values():
            binding = active.binding
            if binding.show and binding.description not in shown:
                shown[binding.description] = Part(binding.description, key=self.app.get_key_display(binding))
        order = sorted(shown.values(), key=lambda part: (part.text == "back", part.text != "open"))
        return [part._replace(worth=(part.text in LEAD_ON) * len(order) - place) for place, part in enumerate(order)]

    def on_lines_moved(self) -> None:
        self.update_frame()

    def say(self, text: str) -> None:
        """A result, in place of the keys for a while."""
        self._said = text
        self.update_frame()
        self.set_timer(SAID_S, self._unsay)

    def _unsay(self) -> None:
        self._said = ""
        self.update_frame()

    def complain(self, error: FfdError) -> None:
        self.say(f"{error.message} ({error.hint})" if error.hint else error.message)

    # ------------------------------------------------------------------------------------------------------- acting

    def acted_on(self) -> Any | None:
        """What the `actions` of this screen are done to now."""
        return None

    def subject_of(self, one: Action) -> Any | None:
        """The same of one of them, where they are not all for the same."""
        return self.acted_on()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action != "do":
            return True
        one = self._action(str(parameters[0]))
        subject = self.subject_of(one)
        return subject is not None and self.dashboard.may(one.verb) and one.is_possible(subject)

    def _action(self, name: str) -> Action:
        return next(one for one in self.actions if one.name == name)

    def action_do(self, name: str) -> None:
        """One of `actions`, with what is under the cursor now, wherever that moves meanwhile."""
        one = self._action(name)
        subject = self.subject_of(one)
        if one.is_typed:
            self.type(one.question(subject), "", lambda text: self._do(one, subject, text) if text else None)
        else:
            self._do(one, subject)

    def _do(self, one: Action, subject: Any, typed: str = "") -> None:
        preview = one.preview
        self.act(
            "" if one.is_typed else one.question(subject),
            lambda client: one.act(client, subject, typed),
            None if preview is None else lambda client: preview(client, subject),
        )

    def act(
        self,
        question: str,
        call: Callable[[Client], Awaitable[str]],
        preview: Callable[[Client], Awaitable[Sequence[Text]]] | None = None,
    ) -> None:
        """Ask the question, do it, and say what came of it."""
        self.run_worker(self._act(question, call, preview))

    async def _act(
        self,
        question: str,
        call: Callable[[Client], Awaitable[str]],
        preview: Callable[[Client], Awaitable[Sequence[Text]]] | None,
    ) -> None:
        try:
            more = await self.feed.ask(preview) if preview is not None else ()
            if not question or await self.app.push_screen_wait(Question(question, more)):
                self.say(await self.feed.ask(call))
        except FfdError as error:
            self.complain(error)

    # ------------------------------------------------------------------------------------------------------- typing

    def type(self, label: str, value: str, typed: Callable[[str], None]) -> None:
        """Let a line be typed, and give it to `typed`. Escape leaves everything as it is."""
        self._typed, self._typed_from = typed, self.focused
        self._keys.display, self._prompt.display = False, True
        self._prompt.placeholder, self._prompt.value = label, value
        self.set_focus(self._prompt)  # at once: what is typed next is for it

    def on_input_submitted(self, event: Input.Submitted) -> None:
        typed = self._typed
        self._close_prompt()
        if typed is not None:
            typed(event.value.strip())

    def _close_prompt(self) -> None:
        self._typed = None
        self._keys.display, self._prompt.display = True, False
        self.set_focus(self._typed_from)

    def action_back(self) -> None:
        """Leave the line that is typed, else this screen, else the dashboard."""
        if self._typed is not None:
            self._close_prompt()
        elif sum(isinstance(screen, Frame) for screen in self.app.screen_stack) > 1:
            self.app.pop_screen()
        else:
            self.dashboard.leave()


def keys_of(actions: Sequence[Action]) -> list[BindingType]:
    """The keys of a screen's `actions`."""
    return [Binding(one.key, f"do('{one.name}')", one.name) for one in actions]


def connection(feed: Feed, name: str, now_ms: int) -> list[Part]:
    """The first line: which daemon, how much it does, and whether what is shown is live."""
    parts = [Part(f"ffd {name}".rstrip(), state_styles.BOLD, worth=8)]
    if feed.status is not None:
        status = feed.status
        parts += [
            Part(status.degraded, state_styles.WARNING, worth=7),
            Part(f"{status.workflow_count:,} workflows", worth=3),
            Part(f"{status.running_count:,} running", worth=5),
            Part(f"{status.ready_count:,} queued", worth=4),
            Part(f"{status.role} {status.epoch}", worth=1),
        ]
    if feed.lost_at_ms:
        since = terminal.clock(feed.lost_at_ms)
        lost = Part(
            f"○ not live since {since} ({terminal.duration(now_ms - feed.lost_at_ms)})", state_styles.WARNING, worth=9
        )
        return [*parts, lost]
    if feed.status is None:
        return [*parts, Part("○ connecting", worth=9)]
    waits_ms = max(feed.answer_ms, now_ms - feed.asked_at_ms if feed.asked_at_ms else 0)
    if waits_ms > SLOW_MS:
        return [*parts, Part(f"◐ slow: {terminal.duration(waits_ms)}", state_styles.WARNING, worth=9)]
    return [*parts, Part("● live", state_styles.style("succeeded"), worth=9)]
