"""The API types of notices, which tell users about their runs."""

from collections.abc import Mapping

import msgspec

__all__ = ["NoticeDelivery", "NoticePage", "RunWish"]

NOTICE_KINDS = ("start", "problem", "end")
KINDS_HINT = f"use some of {', '.join(NOTICE_KINDS)}, or only none"
NOTIFY_LABEL = "ffd-notify"  # has the kinds of news that a run's submitter gets, such as `problem,end`


class RunWish(msgspec.Struct, frozen=True):
    """The kinds of news that the caller has asked for about one run. `state` is the run's state."""

    id: int
    handle: str
    project: str
    state: str
    on: tuple[str, ...] = ()


class NoticeDelivery(msgspec.Struct, frozen=True):
    """Where one sink sends the caller's notices, and the outcome of the latest.

    Attributes:
        is_failing: Whether the sink cannot use its server, so that notices are delayed.
        outcome: `sent`, `postponed`, `refused`, `withheld`, or "" if there has been no notice.
        detail: The subject of a notice that was sent, or else the reason.
        next_at_ms: When the news that is waiting will be sent, or 0 if there is none.
    """

    sink: str
    address: str
    is_failing: bool = False
    outcome: str = ""
    detail: str = ""
    at_ms: int = 0
    next_at_ms: int = 0


class NoticePage(msgspec.Struct, frozen=True):
    """The notices that the caller gets.

    Attributes:
        mine: The kinds of news about all of the caller's runs.
        runs: The run of the request, or else the 20 runs that the caller has named last.
    """

    user: str
    mine: tuple[str, ...] = ()
    runs: tuple[RunWish, ...] = ()
    deliveries: tuple[NoticeDelivery, ...] = ()


def label_kinds(label: str) -> tuple[str, ...]:
    """Return the kinds that a value of the label `ffd-notify` names, without any other words."""
    words = [word.strip() for word in label.split(",")]
    return tuple(kind for kind in NOTICE_KINDS if kind in words)


def asks_for_notices(label: str) -> bool:
    """Return whether a value of the label `ffd-notify` asks for some notices or for none, unlike `team-channel`."""
    return bool(label_kinds(label)) or label.strip() == "none"


def label_warnings(labels: Mapping[str, str]) -> tuple[str, ...]:
    """Return a warning if the label `ffd-notify` has a word that would be ignored."""
    words = {word.strip() for word in labels.get(NOTIFY_LABEL, "none").split(",")}
    if unknown := sorted(words - {*NOTICE_KINDS, "none"}):
        return (f"the label {NOTIFY_LABEL} has the unknown value {unknown[0][:80]!r}; {KINDS_HINT}",)
    return ()
