"""Write the subject and the body of a mail or Slack notice as plain text, from a user's unsent news.

One `News` says what happened to a run or schedule, which its `subject` names. Without a subject, it stands for `count`
unnamed runs. A message names up to ten runs, problems first, and describes the first three.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from ffd.core.text import counted
from ffd.daemon.notices.outbox import NAMED_COUNT, News
from ffd.display import terminal
from ffd.host.web_links import page_url

DETAILED_COUNT = 3
LINE_CHARS = 600
SUBJECT_CHARS = 150
DROPPED = "Older news was dropped, because it could not be sent for more than a day. See `ffd ls`."
FOOTER = "To see or change your notices, run `ffd notify`."
PLURALS = {"needs attention": "need attention", "waits for approval": "wait for approval"}

Describe = Callable[[News], Awaitable[list[str]]]


class Notice(NamedTuple):
    """A message. `key` is the same if the message is repeated after a failover, and consists of hexadecimal digits."""

    key: str
    address: str
    subject: str
    body: str


def subject_of(news: Sequence[News]) -> str:
    """Return a subject such as `[ffd] llm.3 failed` or `[ffd] 267 runs: 23 failed, 244 succeeded`."""
    if not news:
        text = "older news was dropped"
    elif len(news) == 1 and news[0].subject:
        text = f"{news[0].subject} {news[0].what}"
    else:
        runs = [each for each in _by_urgency(news) if each.workflow or not each.subject]
        schedules = [each for each in news if each not in runs]
        parts = [f"{counted(sum(each.count for each in runs), 'run')}: {_counts(runs)}"] if runs else []
        if schedules:
            distinct = {(each.project, each.subject) for each in schedules}
            parts.append(f"{counted(len(distinct), 'schedule')}: {_counts(schedules)}")
        text = "; ".join(parts)
    return f"[ffd] {_one_line(text, SUBJECT_CHARS)}"


async def body_of(
    news: Sequence[News], describe: Describe, public_url: str, has_dropped: bool, unfinished_count: int
) -> str:
    """Write the body. `describe` returns the details of a run or schedule."""
    ordered = _by_urgency(news)
    named = [each for each in ordered if each.subject][:NAMED_COUNT]
    lines = []
    for index, each in enumerate(named):
        link = page_url(public_url, str(each.workflow)) if each.workflow else ""
        lines.append(f"{each.subject} ({each.project}) {each.what}  {link}")
        if index < DETAILED_COUNT and (details := await describe(each)):
            lines += [*(f"  {line}" for line in details), ""]
    if others := [each for each in ordered if each not in named]:
        lines.append(f"and {sum(each.count for each in others):,} more: {_counts(others)}")
    if lines and lines[-1]:
        lines.append("")
    if has_dropped:
        lines += [DROPPED, ""]
    lines.append(f"Your unfinished runs: {unfinished_count:,}. {FOOTER}")
    return "".join(f"{_one_line(line, LINE_CHARS)}\n" for line in lines)


def _by_urgency(news: Sequence[News]) -> list[News]:
    return sorted(news, key=lambda each: (not each.is_problem, each.what != "failed"))


def _counts(news: Sequence[News]) -> str:
    """Count the runs by their news, as in `23 failed, 244 succeeded`."""
    counts: Counter[str] = Counter()
    for each in news:
        counts[each.what] += each.count
    return ", ".join(f"{count:,} {PLURALS.get(what, what) if count > 1 else what}" for what, count in counts.items())


def _one_line(text: str, most_chars: int) -> str:
    text = text.rstrip().expandtabs(4)
    return terminal.cell(text[:most_chars]) + ("..." if len(text) > most_chars else "")
