"""Collect the result of `ffd diff` in a `Report`, to which each comparison adds its entries.

An entry is a `Difference`, or an `Unknown` for something that ffd could not compare. Equal entries of several tasks are
merged, and the number of entries is limited.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Any, Literal, get_args

import msgspec
from msgspec.structs import replace

from ffd.daemon.backend.diff.text_diff import Patches, clipped, excerpts
from ffd.portable.word_diff import changed_arguments
from ffd.protocol.diff_shapes import ComparedRun, Difference, RunDiff, Unknown

Kind = Literal["param", "definition", "file", "package", "image", "input", "variable", "attempts", "gpu"]

KINDS: tuple[Kind, ...] = get_args(Kind)  # in the order of the result
DIFFERENCES_COUNT = 100  # listed for each kind
UNKNOWN_COUNT = 20  # listed for each kind
TASKS_COUNT = 20  # named in each entry
NESTING_COUNT = 10  # the levels of maps whose entries are compared one by one
DIGEST_CHARS = 12
# What ffd cannot compare for any two runs. Every result lists these.
NEVER_SEEN = (
    "the contents of volumes and buckets",
    "secrets' values",
    "the daemon's settings",
    "drivers",
    "random seeds",
)
COMMAND_FIELDS = (".command", ".argv", ".sbatch")
NO_PATCH = "too many changes to show the lines"

_ABSENT = object()
_encode = msgspec.json.Encoder(order="deterministic").encode


class Report:
    """The entries of one comparison. Only one thread at a time may use it."""

    def __init__(self) -> None:
        self.patches = Patches()
        self._differences: dict[str, dict[Difference, dict[str, None]]] = {kind: {} for kind in KINDS}  # their tasks
        self._unknown: dict[str, dict[Unknown, dict[str, None]]] = {kind: {} for kind in KINDS}

    def differs(self, kind: Kind, name: str, a: str = "", b: str = "", *tasks: str, note: str = "") -> None:
        """Add a difference. `a` and `b` are the values in the two runs, or "" for none."""
        self._add(Difference(kind, clipped(name), *excerpts(a, b), note=clipped(note)), *tasks)

    def text_differs(self, kind: Kind, name: str, a: str, b: str, note: str = "") -> None:
        """Add a difference between two texts, with a patch if the limits allow one."""
        patch = self.patches.write(a, b)
        self._add(Difference(kind, clipped(name), note=clipped(note) if patch else NO_PATCH, patch=patch))

    def compare_values(self, kind: Kind, a: dict[str, Any], b: dict[str, Any]) -> None:
        """Add a difference for each entry in which two JSON objects differ, under a name such as `optimizer.lr`."""
        for name, old, new in _differing_entries("", a, b, NESTING_COUNT):
            if isinstance(old, str) and isinstance(new, str) and "\n" in (old + new).strip():
                self.text_differs(kind, name, old, new)
            elif name.endswith(COMMAND_FIELDS) and _are_words(old) and _are_words(new):
                values = excerpts(_json_text(old), _json_text(new))
                self._add(Difference(kind, clipped(name), *values, note=changed_arguments(old, new)))
            else:
                self.differs(kind, name, _json_text(old), _json_text(new))

    def cannot_compare(self, kind: Kind, name: str, reason: str, *tasks: str) -> None:
        self._unknown[kind].setdefault(Unknown(kind, clipped(name), clipped(reason)), {}).update(dict.fromkeys(tasks))

    def _add(self, difference: Difference, *tasks: str) -> None:
        self._differences[difference.kind].setdefault(difference, {}).update(dict.fromkeys(tasks))

    def result(self, a: ComparedRun, b: ComparedRun) -> RunDiff:
        differences: list[Difference] = []
        unknown: list[Unknown] = []
        omitted: Counter[str] = Counter()
        for kind in KINDS:
            differences += _first(self._differences[kind], DIFFERENCES_COUNT)
            omitted[kind] = len(self._differences[kind]) - DIFFERENCES_COUNT
            unknown += _first(self._unknown[kind], UNKNOWN_COUNT)
            if (more := len(self._unknown[kind]) - UNKNOWN_COUNT) > 0:
                unknown.append(Unknown(kind, f"{more:,} more", f"only {UNKNOWN_COUNT} of the kind `{kind}` are listed"))
        return RunDiff(a, b, tuple(differences), tuple(unknown), dict(+omitted), NEVER_SEEN)


def _first[Entry: (Difference, Unknown)](entries: dict[Entry, dict[str, None]], count: int) -> list[Entry]:
    """Return the first `count` entries, each with its tasks."""
    return [
        replace(entry, tasks=tuple(islice(tasks, TASKS_COUNT)), task_count=len(tasks))
        for entry, tasks in islice(entries.items(), count)
    ]


def _differing_entries(prefix: str, a: dict[str, Any], b: dict[str, Any], depth: int) -> Iterator[tuple[str, Any, Any]]:
    for key in {**a, **b}:
        old, new = a.get(key, _ABSENT), b.get(key, _ABSENT)
        if isinstance(old, dict) and isinstance(new, dict) and depth:
            yield from _differing_entries(f"{prefix}{key}.", old, new, depth - 1)
        elif _json_text(old) != _json_text(new):  # Python's == would take 1 for true.
            yield prefix + key, old, new


def _are_words(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(word, str) for word in value)


def _json_text(value: Any) -> str:
    return "" if value is _ABSENT else _encode(value).decode()
