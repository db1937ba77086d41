"""Warn of a `map()` over every combination where pairs were probably meant."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from ffd.sdk._authoring.builder import PAIRING_HINT, current_draft, warn
from ffd.sdk._authoring.placeholders import Placeholder, Value, cel, depends_on_run, plain

# A task's list, its indexes, or pairs of both.
_WHOLE_RESULT = re.compile(r"\$\{\{ (?:range\(size\()?tasks\.(\w+)\.[\w.]+\)*(?:\.map\(i, .*\))? \}\}")


def warn_of_crossing(name: str, lists: Mapping[str, Any]) -> None:
    """Warn if `map()` combines a list with results that were computed from that same list.

    In `analyze.map(k=ks, model=train.map(k=ks))`, the author probably wants pairs, but gets every combination. `lists`
    has the arguments of `map()`, and `name` is the argument with the results, here `model`. The results may also have
    passed through several fan-outs.
    """
    # Follow the results back through the fan-outs that made them, and collect the lists that those ran over.
    unvisited = dict(current_draft().tasks)
    source = plain(Value(cel(lists[name])), "map()")
    earlier_lists = []
    while isinstance(source, str) and (match := _WHOLE_RESULT.fullmatch(source)) and match[1] in unvisited:
        _, fields = unvisited.pop(match[1])
        source = fields.get("foreach")
        earlier_lists.append(source)
        if isinstance(fields.get("matrix"), dict):
            earlier_lists += fields["matrix"].values()
    for other, values in lists.items():
        if other == name or (not isinstance(values, Placeholder) and len(values) < 2):
            continue
        if depends_on_run(values):
            values = Value(cel(values))
        if plain(values, f"`{other}` in map()") in earlier_lists:
            warn(f"map() combines every `{other}` with every `{name}`, not only with its own; {PAIRING_HINT}")
