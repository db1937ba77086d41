"""The result of `core.step.step`, which tells the daemon which changes to store and which actions to take."""

import msgspec

from ffd.core.commands import Answer
from ffd.core.effects import AnyEffect
from ffd.core.events import AnyEvent
from ffd.core.model import Listing, Rows
from ffd.errors import FfdError


class Decision(msgspec.Struct):
    """The changes to commit after one step of the state machine, and the actions to take after the commit.

    The daemon writes three things in one commit: `events`, the changed `rows`, and `listings` (the workflow fields used
    for searching). It then executes `effects` in order and sends `answers` to the clients.

    Each answer is a pair (input index, result). The result is a response or an error, or None if the input was an SDK
    call that succeeded.

    A step without events has nothing to commit, but it can still have effects and answers. For example, a rejected
    command produces only an answer.
    """

    events: list[AnyEvent]
    effects: list[AnyEffect]
    answers: list[tuple[int, Answer | FfdError | None]]
    rows: Rows
    listings: list[Listing]
