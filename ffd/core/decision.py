"""The result of one step of the core, which tells the daemon what to store and what to do afterward."""

from __future__ import annotations

import msgspec

from ffd.core.commands import Answer
from ffd.core.effects import AnyEffect
from ffd.core.events import AnyEvent
from ffd.core.model import Listing, Rows
from ffd.errors import FfdError


class Decision(msgspec.Struct):
    """The changes to commit after a step, and the actions to take once the commit is durable.

    The daemon writes `events`, `rows` and `listings` in one commit. It then executes `effects` in order and sends
    `answers`. Each answer pairs the index of an input with a response, an error, or None for an accepted SDK report.

    If there are no events, there is nothing to commit. There may still be effects or answers, e.g. an `Again` effect or
    the response to a rejected or duplicate command.
    """

    events: list[AnyEvent]
    effects: list[AnyEffect]
    answers: list[tuple[int, Answer | FfdError | None]]
    rows: Rows
    listings: list[Listing]
