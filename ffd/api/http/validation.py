"""What a query or a JSON body has wrong, in our words: msgspec speaks of its own types and places.

Used by the HTTP API. Never here: documents, whose faults have lines and columns (`ffd.core.document`).
"""

from __future__ import annotations

import re

import msgspec

from ffd.core.text import did_you_mean
from ffd.errors import Refusal

_NAMED = re.compile(r"Object (contains unknown|missing required) field `(.*)`")
_TYPES = re.compile(r"`([a-z]+(?: \| [a-z]+)*)`")
_WORDS = {
    "str": "a text", "int": "a whole number", "float": "a number", "bool": "true or false", "object": "an object",
    "array": "a list",
}  # fmt: skip


def misfit(error: msgspec.ValidationError, kind: type[msgspec.Struct], part: str) -> Refusal:
    """The refusal for what does not fit `kind`. `part` of the request: query or body."""
    what, _, place = str(error).partition(" - at `$")
    place = place.rstrip("`").lstrip(".")
    if match := _NAMED.fullmatch(what):
        name = f"{place}.{match[2]}" if place else match[2]
        if match[1].startswith("missing"):
            return Refusal(f"the {part} lacks `{name}`", field=part)
        known = () if place else kind.__struct_fields__
        hint = did_you_mean(name, known, template="`{}`") or (f"known fields: {', '.join(known)}" if known else "")
        return Refusal(f"unknown field `{name}` in the {part}", field=part, hint=hint)
    what = _TYPES.sub(lambda found: " or ".join(_WORDS.get(word, word) for word in found[1].split(" | ")), what)
    return Refusal(f"{place or f'the {part}'}: {what[:1].lower()}{what[1:]}", field=part)
