"""Tests that log cursors round-trip exactly, and fit in an HTTP header while few attempts are running."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.api.log_cursor import Cursor
from ffd.core.model import AttemptId
from ffd.errors import Refusal

ATTEMPTS = [AttemptId(0, task, item, number) for number in (1, 2) for task in ("a", "b_2") for item in range(6)]
STEPS = st.lists(
    st.tuples(st.sampled_from(["advance", "finish", "resume"]), st.sampled_from(ATTEMPTS), st.integers(0, 3)),
    max_size=60,
)


def resumed(text: str) -> Cursor:
    """Return the cursor of a stream that starts at `text` and has found all of `ATTEMPTS`."""
    cursor = Cursor.decode(text)
    for index, attempt in enumerate(ATTEMPTS):
        if not cursor.is_finished(attempt, (7, index)):
            cursor.expect(attempt, (7, index))
    return cursor


@given(STEPS)
def test_a_cursor_agrees_with_a_plain_record_of_what_was_delivered(steps: list[tuple[str, AttemptId, int]]) -> None:
    cursor = resumed("")
    finished: set[AttemptId] = set()
    offsets: dict[tuple[AttemptId, int], int] = {}
    for offset, (action, attempt, rank) in enumerate(steps):
        if action == "resume":
            cursor = resumed(cursor.encode())
        elif attempt in finished:
            continue
        elif action == "advance":
            cursor.advance(attempt, rank, offset)
            offsets[attempt, rank] = offset
        else:
            cursor.finish(attempt)
            finished.add(attempt)
    decoded = Cursor.decode(cursor.encode())
    assert decoded.encode() == cursor.encode()
    assert {each for index, each in enumerate(ATTEMPTS) if decoded.is_finished(each, (7, index))} == finished
    for (attempt, rank), offset in offsets.items():
        assert decoded.offset(attempt, rank) == (None if attempt in finished else offset)


def test_finished_tasks_and_items_do_not_lengthen_a_cursor() -> None:
    cursor = Cursor()
    attempts = [AttemptId(0, "roll", item, 1) for item in range(1_000)]
    attempts += [AttemptId(0, f"t{number}", 0, 1) for number in range(1_000)]
    for index, attempt in enumerate(attempts):
        cursor.expect(attempt, (9, index))
    for attempt in attempts:
        if attempt.item not in (500, 501, 700):
            cursor.finish(attempt)
    cursor.advance(AttemptId(0, "roll", 700, 1), 5, 81_920)
    assert cursor.encode() == "^9.1999;roll/1!500-501;roll/700/1/5@81920"


def test_an_attempt_without_a_position_also_finishes_earlier_attempts() -> None:
    cursor = Cursor()
    cursor.advance(AttemptId(0, "a", 0, 2), 0, 7)
    cursor.finish(AttemptId(0, "a", 0, 2))
    assert cursor.encode() == "a/2=0"
    assert cursor.is_finished(AttemptId(0, "a", 0, 1)) and not cursor.is_finished(AttemptId(0, "a", 0, 3))


@given(st.text(max_size=40) | st.text("ab/=!^.-,@;0123456789", max_size=40))
def test_any_string_is_decoded_or_rejected(text: str) -> None:
    try:
        cursor = Cursor.decode(text)
    except Refusal as refusal:
        assert refusal.field == "cursor"
    else:
        assert Cursor.decode(cursor.encode()).encode() == cursor.encode()


@pytest.mark.parametrize("text", ["a/1=0-999999999", "a/1=5-3", "a/1=", "a/1=1-2-3", "A/1=0", "a/0/1/0@-5"])
def test_malformed_or_oversized_cursor_is_rejected(text: str) -> None:
    with pytest.raises(Refusal):
        Cursor.decode(text)
