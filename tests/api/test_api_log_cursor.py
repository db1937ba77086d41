"""Tests that log cursors round-trip exactly, and fit in an HTTP header while few attempts are running."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.api.log_cursor import Cursor
from ffd.core.model import AttemptId
from ffd.errors import Refusal

ATTEMPTS = st.builds(AttemptId, st.just(0), st.sampled_from(["a", "b_2"]), st.integers(0, 20), st.integers(1, 3))
STEPS = st.lists(
    st.tuples(st.just("advance"), ATTEMPTS, st.integers(0, 3), st.integers(0, 10**12))
    | st.tuples(st.just("finish"), ATTEMPTS, st.just(0), st.just(0)),
    max_size=60,
)


def apply(steps: list[tuple[str, AttemptId, int, int]]) -> Cursor:
    cursor = Cursor()
    for action, attempt, rank, offset in steps:
        if action == "advance":
            cursor.advance(attempt, rank, offset)
        elif not cursor.is_finished(attempt):
            cursor.finish(attempt)
    return cursor


@given(STEPS)
def test_cursor_round_trips(steps: list[tuple[str, AttemptId, int, int]]) -> None:
    cursor = apply(steps)
    decoded = Cursor.decode(cursor.encode())
    assert decoded.encode() == cursor.encode()
    for _, attempt, rank, _ in steps:
        assert decoded.is_finished(attempt) == cursor.is_finished(attempt)
        assert decoded.offset(attempt, rank) == cursor.offset(attempt, rank)


def test_encoding_is_stable_and_compact() -> None:
    cursor = Cursor()
    for item in range(10_000):
        if item != 5_000:
            cursor.finish(AttemptId(0, "roll", item, 1))
    cursor.advance(AttemptId(0, "train", 0, 2), 5, 81_920)
    assert cursor.encode() == "roll/1=0-4999,5001-9999;train/0/2/5@81920"


def test_finishing_an_attempt_also_finishes_earlier_attempts() -> None:
    cursor = Cursor()
    cursor.advance(AttemptId(0, "a", 0, 2), 0, 7)
    cursor.finish(AttemptId(0, "a", 0, 2))
    assert cursor.is_finished(AttemptId(0, "a", 0, 1)) and not cursor.is_finished(AttemptId(0, "a", 0, 3))
    assert cursor.offset(AttemptId(0, "a", 0, 2), 0) is None


@given(st.text(max_size=40) | st.text("ab/=-,@;0123456789", max_size=40))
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
