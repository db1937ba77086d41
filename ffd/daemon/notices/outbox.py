"""Hold one user's unsent news about runs, and decide when it is sent as a mail or Slack notice.

`collector` calls `Outbox.add`. Once `is_due`, `sink` sends `next_digest`, and then calls `mark_sent` or `postpone`.

A message carries all the news, and the gaps between messages grow. If a run fails each minute from 09:00:

    sent at   09:00:05   09:01:05   09:06:05   09:21:05   10:21:05   11:21:05
    runs      1          1          5          15         60         60

Problems, early problems and other news have separate gaps. So neither a success nor a typing mistake, which fails
within minutes of its submission, delays the news of a long run's crash. A `Pace` tracks the gap of one such kind, and a
`Digest` is the content of one message.
"""

from collections.abc import Iterator

import msgspec
from msgspec.structs import replace

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
GATHER_MS = 5_000
GAPS_MS = (0, MINUTE_MS, 5 * MINUTE_MS, 15 * MINUTE_MS, HOUR_MS)
QUIET_MS = HOUR_MS  # After this long without news, the gaps start again.
STALE_MS = 26 * HOUR_MS  # an outage of a day, with the longest gap before it and after it
MAX_FAULT_GAP_MS = 15 * MINUTE_MS  # how long news can wait after the operator has repaired the sink
NAMED_COUNT = 10  # A message names this many runs, and counts the others.
MAX_UNFINISHED = 1_000  # The news of further unfinished runs is only counted.


class News(msgspec.Struct, frozen=True, omit_defaults=True):
    """The latest news about one run or schedule, or about `count` runs that are no longer named.

    Attributes:
        subject: The run's handle, `schedule NAME`, or "" for runs that are only counted.
        what: The rest of the sentence, such as `failed` or `started train`.
        workflow: The run's ID, or 0.
        is_final: Whether no further news about the subject is expected.
        note: Why a schedule was paused or started no run.
        is_early: Whether the problem came soon after the submission, or kept a schedule from submitting.
    """

    subject: str
    project: str
    what: str
    at_ms: int
    workflow: int = 0
    is_problem: bool = False
    is_final: bool = False
    note: str = ""
    count: int = 1
    is_early: bool = False

    @property
    def is_pause(self) -> bool:
        """Whether ffd itself has paused a schedule."""
        return self.subject.startswith("schedule ") and self.what == "paused by ffd"


class Pace(msgspec.Struct, omit_defaults=True):
    """The pace of one kind of news.

    Attributes:
        level: The index in `GAPS_MS` of the gap before the next message.
        first_at_ms: When the oldest unsent news was added, or 0 if there is none.
        last_at_ms: When the latest news was added.
    """

    level: int = 0
    sent_at_ms: int = 0
    first_at_ms: int = 0
    last_at_ms: int = 0


class Digest(msgspec.Struct, frozen=True):
    """The content of one message. `key` is as in `Outbox`."""

    key: str
    news: tuple[News, ...]
    has_dropped: bool
    due_at_ms: int


class Outbox(msgspec.Struct, omit_defaults=True):
    """One user's unsent news. Each run is in only one of `unfinished`, `final` and `counted`.

    Attributes:
        key: The key of the latest event that added news. A message with the same key has the same news.
        has_dropped: Whether news was dropped for its age.
        awaits_batch: Whether the user followed unfinished runs at the latest message.
        is_batch_over: Whether all of those have ended since, so that the news does not wait for its gap. A further
            run resets it, or a script that submits one run after another would get a message for each.
        failure_count: How often in a row the message could not be sent.
        fault: Why the latest try failed, if that may concern all users. A message to anybody clears it.
        unconfirmed: A message that the server may have. It is repeated with the same key before any later news.
    """

    key: str = ""
    unfinished: dict[int, News] = {}
    final: list[News] = []
    counted: list[News] = []
    has_dropped: bool = False
    problems: Pace = msgspec.field(default_factory=Pace)
    others: Pace = msgspec.field(default_factory=Pace)
    awaits_batch: bool = False
    is_batch_over: bool = False
    failure_count: int = 0
    postponed_until_ms: int = 0
    fault: str = ""
    unconfirmed: Digest | None = None
    early_problems: Pace = msgspec.field(default_factory=Pace)

    @property
    def _paces(self) -> tuple[Pace, ...]:
        return self.problems, self.early_problems, self.others

    @property
    def has_problem(self) -> bool:
        return bool(self.problems.first_at_ms or self.early_problems.first_at_ms)

    def add(self, key: str, news: News, now_ms: int) -> None:
        """Add news, which replaces the earlier news about its run.

        A start does not replace a problem, and the failure of a `finally` task does not replace a cancellation.
        """
        pace = self.others
        if news.is_problem:
            pace = self.early_problems if news.is_early else self.problems
        if now_ms - pace.last_at_ms > QUIET_MS:
            pace.level = 0
        pace.first_at_ms = pace.first_at_ms or now_ms
        pace.last_at_ms = now_ms
        self.key = key

        earlier = self.unfinished.pop(news.workflow, None) or self._pop_final(news.workflow)
        if earlier and earlier.is_problem:
            if news.is_final:
                news = replace(news, is_problem=True)
            elif earlier.is_final or not news.is_problem:
                news = earlier

        if now_ms - news.at_ms > STALE_MS:
            self.has_dropped = True
        elif news.is_final:
            self.final = sorted([*self.final, news], key=lambda each: not each.is_problem)
        else:
            self.unfinished[news.workflow] = news
        if len(self.final) > NAMED_COUNT:
            self._count(self.final.pop())
        if len(self.unfinished) > MAX_UNFINISHED:
            self._count(self.unfinished.pop(next(iter(self.unfinished))))

    def note_retry(self, key: str, workflow: int) -> None:
        """Mark the unsent end of a run as outdated, so that no message reports a running run as just `failed`."""
        if news := self._pop_final(workflow):
            self.unfinished[workflow] = replace(news, what=f"{news.what} (since retried)", is_final=False)
            self.key = key

    def withdraw(self, key: str, workflow: int) -> None:
        """Drop the unsent news of a run that the user has cancelled, so that no message reports it as started."""
        if self.unfinished.pop(workflow, None) is None:
            return
        self.key = key
        if not any(self.all_news()) and not self.has_dropped:
            for pace in self._paces:
                pace.first_at_ms = 0

    def _pop_final(self, workflow: int) -> News | None:
        for index, news in enumerate(self.final):
            if workflow and news.workflow == workflow:
                return self.final.pop(index)
        return None

    def _count(self, news: News) -> None:
        """Keep only the number of such news. It is kept by project for the access check, and by hour for its expiry."""
        hour_end_ms = news.at_ms - news.at_ms % HOUR_MS + HOUR_MS
        for index, each in enumerate(self.counted):
            if (each.project, each.what, each.at_ms) == (news.project, news.what, hour_end_ms):
                self.counted[index] = replace(each, count=each.count + 1)
                return
        self.counted.append(News("", news.project, news.what, hour_end_ms, is_problem=news.is_problem))

    def all_news(self) -> Iterator[News]:
        yield from (*self.final, *self.unfinished.values(), *self.counted)

    def next_digest(self) -> Digest:
        return self.unconfirmed or Digest(self.key, tuple(self.all_news()), self.has_dropped, self.due_at_ms() or 0)

    def follow_clock(self, now_ms: int) -> None:
        """Treat times in the future as now, so that a clock that was set back holds no message."""
        for pace in self._paces:
            pace.sent_at_ms = min(pace.sent_at_ms, now_ms)
            pace.first_at_ms = min(pace.first_at_ms, now_ms)
            pace.last_at_ms = min(pace.last_at_ms, now_ms)
        if self.postponed_until_ms:
            self.postponed_until_ms = min(self.postponed_until_ms, now_ms + self._retry_gap_ms())
        if self.unconfirmed is not None and self.unconfirmed.due_at_ms > now_ms:
            self.unconfirmed = replace(self.unconfirmed, due_at_ms=now_ms)

    def drop_stale(self, now_ms: int) -> None:
        oldest_ms = now_ms - STALE_MS
        if self.unconfirmed is not None and all(news.at_ms < oldest_ms for news in self.unconfirmed.news):
            self.key = self.key or f"{self.unconfirmed.key} dropped"
            self.problems.first_at_ms = self.unconfirmed.due_at_ms  # The message that says so is due instead.
            self.has_dropped = True
            self.unconfirmed = None
        self.has_dropped |= any(news.at_ms < oldest_ms for news in self.all_news())
        self.unfinished = {run: news for run, news in self.unfinished.items() if news.at_ms >= oldest_ms}
        self.final = [news for news in self.final if news.at_ms >= oldest_ms]
        self.counted = [news for news in self.counted if news.at_ms >= oldest_ms]

    def due_at_ms(self) -> int | None:
        """Return when the next message is due, apart from a postponement, or None if there is no news."""
        if self.unconfirmed is not None:
            return self.unconfirmed.due_at_ms
        paces = [pace for pace in self._paces if pace.first_at_ms]
        times = [max(pace.first_at_ms + GATHER_MS, pace.sent_at_ms + GAPS_MS[pace.level]) for pace in paces]
        if paces and self.is_batch_over:
            times.append(max(pace.last_at_ms for pace in paces) + GATHER_MS)
        return min(times, default=None)

    def is_due(self, now_ms: int) -> bool:
        due_at_ms = self.due_at_ms()
        return due_at_ms is not None and now_ms >= max(due_at_ms, self.postponed_until_ms)

    def is_quiet(self, now_ms: int) -> bool:
        """Return whether a new outbox would behave like this one."""
        last_at_ms = max(pace.last_at_ms for pace in self._paces)
        return self.due_at_ms() is None and now_ms - last_at_ms > QUIET_MS

    def postpone(self, now_ms: int, fault: str = "") -> None:
        self.failure_count += 1
        self.fault = fault
        self.postponed_until_ms = now_ms + self._retry_gap_ms()

    def _retry_gap_ms(self) -> int:
        gap_ms = GAPS_MS[min(self.failure_count, len(GAPS_MS) - 1)]
        if self.fault and self.unconfirmed is None:  # Repeating an unconfirmed message may deliver it again.
            return min(gap_ms, MAX_FAULT_GAP_MS)
        return gap_ms

    def mark_unconfirmed(self, now_ms: int, awaits_batch: bool) -> None:
        """Set the next message aside, so that later news does not change it."""
        if self.unconfirmed is None:
            self.unconfirmed = self.next_digest()
            self._empty(now_ms, awaits_batch)

    def mark_sent(self, now_ms: int, awaits_batch: bool) -> None:
        """Remove the next message, which was sent or will never be."""
        if self.unconfirmed is None:
            self._empty(now_ms, awaits_batch)
        self.unconfirmed = None
        self.fault = ""
        self.failure_count = self.postponed_until_ms = 0

    def _empty(self, now_ms: int, awaits_batch: bool) -> None:
        """Remove the news, and lengthen the gaps of the kinds of news that it had."""
        for pace in self._paces:
            if pace.first_at_ms:
                pace.level = min(pace.level + 1, len(GAPS_MS) - 1)
                pace.sent_at_ms, pace.first_at_ms = now_ms, 0
        self.key, self.unfinished, self.final, self.counted = "", {}, [], []
        self.has_dropped = self.is_batch_over = False
        self.awaits_batch = awaits_batch
