"""What the replicas of a workflow, a task or an item write, merged as it comes. `f` shows the one that failed first."""

from __future__ import annotations

from contextlib import aclosing
from typing import TYPE_CHECKING

from textual.binding import Binding

from ffd.errors import FfdError
from ffd.tui import state_styles
from ffd.tui.screens.pager import Reading
from ffd.tui.widgets.bars import Part
from ffd.tui.widgets.log import Writers
from ffd.view import refs

if TYPE_CHECKING:
    from ffd.client.client import Client, LogLines
    from ffd.core.pages import TaskPage

END_BYTES = 64 << 10  # of each log are shown at first
TASKS_COUNT = 1_000  # that are looked at for names of replicas


class Logs(Reading):
    """`subject`: whose. `is_end`: only the end of each log, and what comes."""

    BINDINGS = [
        Binding("f", "first_failure", "first failed rank"),
        Binding("a", "all_ranks", "all ranks"),
        Binding("b", "beginning", "from the beginning"),
    ]

    def __init__(self, subject: refs.Target, called: str) -> None:
        super().__init__()
        self.crumb = f"{called} logs".strip()
        self.asked = subject
        self.subject = subject
        self._is_end = True
        self._tasks: dict[str, TaskPage] = {}
        self._state = ""

    def target(self) -> refs.Target:
        return self.subject

    def on_mount(self) -> None:
        self.follow()

    def follow(self) -> None:
        """Read the logs of `subject`, instead of others."""
        self.log_lines.clear()
        self._state = "following"
        self.log_lines.say_when_empty("waiting for output")
        self.run_worker(self._follow(), exclusive=True, group="log")

    async def _follow(self) -> None:
        ref, task, item, attempt, rank = self.subject
        writers = Writers()
        try:
            await self.feed.until_live()
            if not self._tasks:
                self._tasks = await self.feed.ask(self._find_tasks)
            batches = self.feed.log(
                ref,
                task,
                item=item,
                attempt=attempt,
                ranks=(rank,) if rank >= 0 else (),
                offset=-END_BYTES if self._is_end else 0,
            )
            async with aclosing(batches) as found:
                async for batch in found:
                    self.add(
                        [one for lines in batch.lines for one in writers.take(self._head(lines), lines, self._is_end)]
                    )
            self.log_lines.say_when_empty("it wrote nothing")
            self._state = "ended"
            self.add(writers.end())
        except FfdError as error:
            self._state = ""
            self.log_lines.say_when_empty(error.message)
            self.complain(error)

    async def _find_tasks(self, client: Client) -> dict[str, TaskPage]:
        found = {}
        async for page in client.all_tasks(self.subject.workflow):
            found[page.name] = page
            if len(found) == TASKS_COUNT:
                break
        return found

    def _head(self, lines: LogLines) -> str:
        """`train[3]#2:5`, without what says nothing."""
        page = self._tasks.get(lines.task)
        item = f"[{lines.item}]" if page is None or page.fanout else ""
        attempt = f"#{lines.attempt}" if lines.attempt > 1 else ""
        return f"{lines.task}{item}{attempt}" + (f":{lines.rank}" if page is None or page.replicas > 1 else "")

    def facts(self) -> list[Part]:
        whose = refs.shown("", *self.subject[1:]).removeprefix("/")
        return [Part(whose, worth=7), Part(self._state, state_styles.DIM, worth=5), *super().facts()]

    # --------------------------------------------------------------------------------------------------------- keys

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        if action == "all_ranks":
            return self.subject != self.asked
        if action == "beginning":
            return self._is_end
        return super().check_action(action, parameters)

    def action_beginning(self) -> None:
        self._is_end = False
        self.follow()

    def action_all_ranks(self) -> None:
        self.subject = self.asked
        self.follow()

    def action_first_failure(self) -> None:
        self.run_worker(self._first_failure(), exclusive=True, group="first failure")

    async def _first_failure(self) -> None:
        ref, task, item, *_ = self.asked
        try:
            cause = (await self.feed.ask(lambda client: client.why(ref, task, item))).cause
        except FfdError as error:
            return self.complain(error)
        if cause is None or cause.rank < 0:
            return self.say("no replica of it has failed")
        self.subject = refs.Target(
            ref, cause.task or task, cause.item if cause.item >= 0 else item, cause.attempt, cause.rank
        )
        return self.follow()
