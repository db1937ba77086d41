"""Find every changed word in two long texts or commands, in limited time and space.

old                 train --tag a --opt1 1 ... --opt30 1 --lr 2e-5
new                 train --tag b --opt1 1 ... --opt30 1 --lr 2e-4
changed_arguments   --tag: a -> b; --lr: 2e-5 -> 2e-4
elide_equal         train --tag a --opt1 1 … --opt30 1 --lr 2e-5, and the same for the new text
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from difflib import SequenceMatcher
from itertools import groupby

from ffd.portable.job_quoting import command_line

MATCHED_WORDS_COUNT = 1_000  # from the first change to the last; the time to match words grows quadratically
CONTEXT_CHARS = 40  # kept on each side of a change
RESULT_CHARS = 4_000
_WORD = re.compile(r"[^\s,]+[\s,]*|[\s,]+")  # with the separators after it
_OPTION = re.compile(r"--?[A-Za-z][^\s=]*")
Change = tuple[int, int, int, int]  # the start and the end of the old words, and those of the new words


def changed_arguments(old: Sequence[str], new: Sequence[str]) -> str:
    """List the changes of a command, each with the option before it. Return "" if there is none."""
    texts = []
    for start, end, new_start, new_end in _changes(old, new):
        before, after = (command_line(words) or "(none)" for words in (old[start:end], new[new_start:new_end]))
        is_value = start > 0 and not any(map(_OPTION.match, (before, after))) and _OPTION.fullmatch(old[start - 1])
        label = f"{old[start - 1]}: " if is_value else ""
        texts.append(label + " -> ".join(elide_equal(before, after)))
    return limited("; ".join(texts))


def elide_equal(a: str, b: str) -> tuple[str, str]:
    """Replace the middle of each long stretch that both texts have with `…`. Their line breaks stay."""
    old, new = _WORD.findall(a), _WORD.findall(b)
    pieces: list[tuple[str, str, str]] = []  # an equal stretch, and then what each text has after it
    position, equal = 0, ""
    for start, end, new_start, new_end in _changes(old, new):
        before, after = "".join(old[start:end]), "".join(new[new_start:new_end])
        head = before[: common_start(before, after)]
        before, after = before[len(head) :], after[len(head) :]
        tail = before[len(before) - common_start(before[::-1], after[::-1]) :]
        pieces.append(
            (equal + "".join(old[position:start]) + head, before.removesuffix(tail), after.removesuffix(tail))
        )
        position, equal = end, tail
    pieces.append((equal + "".join(old[position:]), "", ""))
    shown = [("\n".join(map(_elided, same.split("\n"))), before, after) for same, before, after in pieces]
    return "".join(same + before for same, before, _ in shown), "".join(same + after for same, _, after in shown)


def limited(text: str) -> str:
    """Cut a text at `RESULT_CHARS`, and say how much is missing."""
    if len(text) <= RESULT_CHARS:
        return text
    return f"{text[:RESULT_CHARS]}… ({len(text) - RESULT_CHARS:,} more characters are not shown)"


def _elided(text: str) -> str:
    return text if len(text) <= 2 * CONTEXT_CHARS + 1 else f"{text[:CONTEXT_CHARS]}…{text[-CONTEXT_CHARS:]}"


def _changes(old: Sequence[str], new: Sequence[str]) -> Iterator[Change]:
    """Yield the stretches in which two lists of words differ. Everything between the stretches is equal."""
    start = common_start(old, new)
    end_count = common_start(old[start:][::-1], new[start:][::-1])
    a, b = old[start : len(old) - end_count], new[start : len(new) - end_count]
    candidates = []
    if len(a) == len(b):  # Values that were replaced in place are found even if other arguments have the same values.
        candidates.append(list(_changes_in_place(a, b)))
    if max(len(a), len(b)) <= MATCHED_WORDS_COUNT:
        candidates.append([codes[1:] for codes in SequenceMatcher(None, a, b).get_opcodes() if codes[0] != "equal"])
    whole = [(0, len(a), 0, len(b))]
    for first, last, new_first, new_last in min(candidates, key=_changed_count, default=whole):
        yield start + first, start + last, start + new_first, start + new_last


def _changes_in_place(a: Sequence[str], b: Sequence[str]) -> Iterator[Change]:
    for is_changed, group in groupby(range(len(a)), lambda index: a[index] != b[index]):
        if is_changed:
            first, *others = group
            end = first + len(others) + 1
            yield first, end, first, end


def _changed_count(changes: list[Change]) -> int:
    return sum(end - start + new_end - new_start for start, end, new_start, new_end in changes)


def common_start(a: Sequence[str], b: Sequence[str]) -> int:
    """Count the equal elements at the start of two sequences."""
    unequal = (index for index, (old, new) in enumerate(zip(a, b)) if old != new)
    return next(unequal, min(len(a), len(b)))
