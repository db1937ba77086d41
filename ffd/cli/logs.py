"""The verb `logs`: one stream per replica, from its first byte, merged as they come, without gap or duplicate.

On a terminal lines are sanitised; into a pipe or file the bytes are as they were written. Prefixes only where there is
more than one stream. Never here: where logs are kept, reconnecting (the client's).
"""

from __future__ import annotations

import math
import re
import sys
import time
from collections.abc import AsyncIterator, Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

import click

from ffd.cli import refs
from ffd.cli.session import DurationType, Session, Verb, pass_session
from ffd.errors import Refusal
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client, LogBatch, LogLines
    from ffd.core.pages import TaskPage

LINE = re.compile(rb"[^\n]*\n|[^\n]+")
FIRST_FAIL = "first-fail"
LINE_BYTES = 64 << 10  # a longer line is given in pieces, so that no line is held without bound
BAR_SECONDS = 1.0  # on a terminal, between two states of a progress bar
LINE_GUESS_BYTES = 256
LINE_GUESS_GROWTH = 16
COLOURS = ("36", "35", "33", "32", "34", "31")


class Stream(NamedTuple):
    """One replica's log."""

    task: str
    item: int
    attempt: int
    rank: int


class RanksType(click.ParamType["tuple[int, ...] | str"]):
    """`0,7` or `first-fail`."""

    name = "RANKS"

    def convert(
        self, value: str | tuple[int, ...], param: click.Parameter | None, ctx: click.Context | None
    ) -> tuple[int, ...] | str:
        if not isinstance(value, str) or value == FIRST_FAIL:
            return value
        if not re.fullmatch(r"\d{1,6}(,\d{1,6})*", value):
            raise click.BadParameter(f'expected numbers like 0,7 or {FIRST_FAIL}, got "{value}"')
        return tuple(sorted({int(part) for part in value.split(",")}))


class PatternType(click.ParamType["re.Pattern[bytes]"]):
    """A regular expression over the bytes of a line."""

    name = "REGEX"

    def convert(
        self, value: str | re.Pattern[bytes], param: click.Parameter | None, ctx: click.Context | None
    ) -> re.Pattern[bytes]:
        try:
            return re.compile(value.encode()) if isinstance(value, str) else value
        except re.error as error:
            raise click.BadParameter(f'"{value}" is not a regular expression: {error}') from None


@click.command(cls=Verb)
@click.argument("target", type=refs.TARGET, metavar="REF")
@click.option("-f", "--follow", is_flag=True, help="Keep printing until it has ended.")
@click.option(
    "--tail", type=click.IntRange(0, 1_000_000), default=None, help="Start with the last N lines of each replica."
)
@click.option(
    "--since",
    "since_ms",
    type=DurationType(),
    default=None,
    help="Only what was written in this time, e.g. 30s, 5m or 2h.",
)
@click.option("--grep", type=PatternType(), default=None, help="Only lines that match.")
@click.option("--rank", "ranks", type=RanksType(), default=None, help="Only these replicas: 0,7 or first-fail.")
@click.option("--attempt", type=click.IntRange(1), default=None, help="Only this attempt.")
@pass_session
def logs(
    session: Session,
    target: refs.Target,
    follow: bool,
    tail: int | None,
    since_ms: int | None,
    grep: re.Pattern[bytes] | None,
    ranks: tuple[int, ...] | str | None,
    attempt: int | None,
) -> None:
    """Print what a workflow, task (REF/task), item (REF/task[item]) or replica (REF/task[item].rank) wrote.

    With more than one of them, each line begins with where it comes from. Pipes and files get the bytes unchanged; on a
    terminal, control characters are made visible.
    """
    chosen = (target.rank,) if ranks is None and target.rank >= 0 else ranks
    since_at_ms = 0 if since_ms is None else terminal.now_ms() - since_ms

    async def work(client: Client) -> None:
        query = Query(client, target, (), attempt or target.attempt, since_at_ms)
        if isinstance(chosen, str):
            query = await _first_fail(query)
        elif chosen:
            query = query._replace(ranks=chosen)
        tasks = {page.name: page async for page in client.all_tasks(target.workflow)}
        printer = Printer(tasks, query.is_one(tasks), grep)
        cursor = ""
        if tail is not None:
            cursor = await _tail(query, tail, printer)
        if tail is None or follow:
            async for batch in query.batches(follow=follow, cursor=cursor):
                printer.take(batch.lines)
        printer.end()
        if not printer.seen and grep is None and tail != 0:
            origin = await _origin(client, tasks, target)
            whole = formatting.stands_for(target.task, tasks)
            if whole:
                terminal.say(terminal.cell(f"-- no output: {whole} --"))
            elif origin:
                terminal.say(terminal.cell(f"-- it did not run: it has the result of {origin}, which has a log --"))
            else:
                terminal.say("-- no output --" if since_ms is None else "-- no output in that time --")

    session.read(work)


async def _origin(client: Client, tasks: Mapping[str, TaskPage], target: refs.Target) -> str:
    """Whose earlier result it has, if it never ran (`cache`); "" = it did."""
    page = tasks.get(target.task)
    if page is None or target.item < 0 or not page.reused_from:
        return page.reused_from if page is not None else ""
    items = await client.items(target.workflow, target.task, after=target.item - 1, limit=1)
    return items[0].reused_from if items else ""


class Query(NamedTuple):
    """Whose logs. `ranks` () and `attempt` 0 = all, `since_at_ms` 0 = from the first byte."""

    client: Client
    target: refs.Target
    ranks: tuple[int, ...]
    attempt: int
    since_at_ms: int = 0

    def batches(self, *, follow: bool, offset: int = 0, cursor: str = "") -> AsyncIterator[LogBatch]:
        """What there is, from `offset` of each log (negative: before its end) or after `cursor`."""
        return self.client.follow_log(
            self.target.workflow,
            self.target.task,
            item=self.target.item,
            attempt=self.attempt,
            ranks=self.ranks,
            offset=offset,
            since_at_ms=self.since_at_ms,
            follow=follow,
            cursor=cursor,
        )

    def is_one(self, tasks: Mapping[str, TaskPage]) -> bool:
        """Whether it is one replica, as far as can be told now, so that its lines need no head."""
        pages = [page for page in tasks.values() if self.target.task in ("", page.name)]
        return len(pages) == 1 and (
            (self.target.item >= 0 or not pages[0].fanout)
            and (len(self.ranks) == 1 or pages[0].replicas == 1)
            and (self.attempt > 0 or pages[0].attempt <= 1)
        )


async def _tail(query: Query, count: int, printer: Printer) -> str:
    """Print the last `count` lines of each log there is; the cursor behind them. Reads further back until it has them:
    how long lines are, nobody knows before. Of what was written since some time, that is the whole of it."""
    back_bytes = 0 if query.since_at_ms else max(count * LINE_GUESS_BYTES, 1)
    while True:
        tails: dict[Stream, Tail] = {}
        cursor = ""
        async for batch in query.batches(follow=False, offset=-back_bytes):
            cursor = batch.cursor
            for lines in batch.lines:
                start = lines.offset - lines.dropped_bytes
                tails.setdefault(stream_of(lines), Tail(start, count)).take(lines.data)
        if not back_bytes or all(tail.is_whole() for tail in tails.values()):
            break
        back_bytes *= LINE_GUESS_GROWTH
    for stream, tail in tails.items():
        printer.lines(stream, tail.kept())
    return cursor


class Tail:
    """The last lines of one log, read from `start`. What stands before the first newline is half a line, unless the
    log begins there."""

    def __init__(self, start: int, count: int) -> None:
        self.start = start
        self.count = count
        self.buffer = b""

    def take(self, data: bytes) -> None:
        lines = split(self.buffer + data)
        self.buffer = b"".join(lines[-self.count - 1 :])

    def is_whole(self) -> bool:
        """Whether nothing further back is needed."""
        return self.start == 0 or self.buffer.count(b"\n") > self.count

    def kept(self) -> list[bytes]:
        return split(self.buffer)[-self.count :] if self.count else []


def split(data: bytes) -> list[bytes]:
    """Lines with their newlines; only those end a line. The last may have none."""
    return LINE.findall(data)


def stream_of(lines: LogLines) -> Stream:
    return Stream(lines.task, lines.item, lines.attempt, lines.rank)


async def _first_fail(query: Query) -> Query:
    """The query for the replica that failed first. Refusal (not_found) when none did."""
    client, target = query.client, query.target
    if target.item >= 0:
        cause = (await refs.find_item(client, target)).cause
    elif target.task:
        cause = (await refs.find_task(client, target)).cause
    else:
        cause = (await client.get(target.workflow)).cause
    if cause is None or cause.rank < 0:
        raise Refusal("no replica has failed", code="not_found", hint=f"ffd why {refs.shown(*target[:3])}")
    where = target._replace(task=cause.task or target.task, item=cause.item if cause.item >= 0 else target.item)
    return query._replace(target=where, ranks=(cause.rank,), attempt=query.attempt or cause.attempt)


class Printer:
    """Writes lines to stdout. An unfinished line is held until it is finished, long, or all is over, so that lines of
    two replicas never run into each other."""

    def __init__(self, tasks: Mapping[str, TaskPage], is_one: bool, grep: re.Pattern[bytes] | None = None) -> None:
        self.tasks = tasks
        self.grep = grep
        self.is_raw = not sys.stdout.isatty()
        self.colour = terminal.colours(sys.stdout)
        self.has_heads = not is_one  # and as soon as there is a second one after all
        self.partial: dict[Stream, bytes] = {}
        self.drawn_at_s: dict[Stream, float] = {}  # when a state of its progress bar was given last
        self.seen: dict[Stream, str] = {}  # its colour

    def take(self, batch: Iterable[LogLines]) -> None:
        """Some bytes of some replicas, in order."""
        for lines in batch:
            stream = stream_of(lines)
            if lines.dropped_bytes:
                self.lines(stream, [self.partial.pop(stream, b"")])
                sys.stdout.flush()
                terminal.say(f"-- {lines.dropped_bytes} bytes of {self._name(stream)} dropped --")
            data = self.partial.pop(stream, b"") + lines.data
            whole = data.rfind(b"\n") + 1
            if self.is_raw and not self.has_heads and self.grep is None:
                whole = max(whole, data.rfind(b"\r") + 1)  # a progress bar moves on in a pipe, too
            self.lines(stream, split(data[:whole]))
            rest = data[whole:] if self.is_raw else self._drawn(stream, data[whole:])
            if len(rest) >= LINE_BYTES:
                self.lines(stream, [rest])
            elif rest:
                self.partial[stream] = rest
        sys.stdout.flush()

    def _drawn(self, stream: Stream, line: bytes) -> bytes:
        """A progress bar draws over its line, and does not end it while it goes on: now and then its last whole state
        is given. What is left of the line."""
        states, end, rest = line.rpartition(b"\r")
        state = states.rpartition(b"\r")[2]
        now_s = time.monotonic()
        if not state or now_s < self.drawn_at_s.get(stream, -math.inf) + BAR_SECONDS:
            return state + end + rest
        self.drawn_at_s[stream] = now_s
        self.lines(stream, [state])
        return rest

    def end(self) -> None:
        """Nothing follows: unfinished lines are given as they are."""
        for stream, data in self.partial.items():
            self.lines(stream, [data])
        self.partial = {}
        sys.stdout.flush()

    def lines(self, stream: Stream, lines: Iterable[bytes]) -> None:
        """Whole lines of one replica."""
        for line in lines:
            if line and (self.grep is None or self.grep.search(line)):
                self._line(stream, line)

    def _line(self, stream: Stream, line: bytes) -> None:
        if stream not in self.seen:
            self.seen[stream] = COLOURS[len(self.seen) % len(COLOURS)]
            self.has_heads |= len(self.seen) > 1
        head = f"{self._name(stream)} | " if self.has_heads else ""
        if head and self.colour:
            head = f"\x1b[{self.seen[stream]}m{head}\x1b[0m"
        if self.is_raw:
            sys.stdout.buffer.write(head.encode() + line + (b"" if line.endswith(b"\n") or not head else b"\n"))
            return
        shown = line.rstrip(b"\r\n").rpartition(b"\r")[2]  # of what was drawn over itself the last state is left
        sys.stdout.write(f"{head}{terminal.sanitise(shown.decode(errors='backslashreplace'))}\n")

    def _name(self, stream: Stream) -> str:
        """`train[3]#2:5`, without what says nothing."""
        page = self.tasks.get(stream.task)
        item = f"[{stream.item}]" if page is None or page.fanout else ""
        rank = f":{stream.rank}" if page is None or page.replicas > 1 else ""
        return terminal.cell(f"{stream.task}{item}#{stream.attempt}{rank}")
