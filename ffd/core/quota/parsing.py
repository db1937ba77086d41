"""Quotas as people write them, for the command line and for simulations: a word for the resource, and a value.

    gpus = 64               a plain bound: nominal 64, nothing is borrowed, all that lies idle is lent
    gpus.borrow = 16        one field of it: nominal, borrow (`any`: no bound of its own) or lend (`all`)
    gpus = none             no quota

Never here: what an amount means (`core.resources`), which quotas are valid (`core.handlers.tenants`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any

FIELDS = {"nominal": "nominal", "borrow": "borrow_max", "lend": "lend_max"}
UNBOUNDED = {"borrow": "any", "lend": "all"}  # the words for: without that bound


def quota_changes(
    pairs: Iterable[tuple[str, Any]], amount: Callable[[str, str, Any], Any]
) -> dict[str, dict[str, Any] | None]:
    """The changes of a SetQuota. Later words win. `amount(resource, field, value)`: a value that is no such word."""
    changes: dict[str, dict[str, Any] | None] = {}
    for word, value in pairs:
        resource, dot, field = word.rpartition(".")
        if not dot or field not in FIELDS:  # names of models have dots, too
            is_none = value == "none"
            changes[word] = (
                None if is_none else {"nominal": amount(word, "nominal", value), "borrow_max": 0, "lend_max": None}
            )
        else:
            is_unbounded = value == UNBOUNDED.get(field)
            known = changes.get(resource) or {}
            known[FIELDS[field]] = None if is_unbounded else amount(resource, FIELDS[field], value)
            changes[resource] = known
    return changes
