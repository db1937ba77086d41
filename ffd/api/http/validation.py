"""Turn msgspec validation errors for query strings and JSON bodies into user-friendly messages.

Workflow files are validated separately, in `ffd.compiler`, which reports lines and columns.
"""

import re

import msgspec

from ffd.core.text import did_you_mean
from ffd.errors import Refusal

_FIELD_ERROR = re.compile(r"Object (contains unknown|missing required) field `(.*)`")
_TYPES = re.compile(r"`([a-z]+(?: \| [a-z]+)*)`")
_TYPE_NAMES = {
    "str": "a string", "int": "an integer", "float": "a number", "bool": "true or false", "object": "an object",
    "array": "a list",
}  # fmt: skip


def validation_error(error: msgspec.ValidationError, kind: type[msgspec.Struct], part: str) -> Refusal:
    """Convert a msgspec validation error for the schema `kind` into a `Refusal` with a readable message.

    `part` names the invalid part of the request: "query" or "body".
    """
    message, _, path = str(error).partition(" - at `$")
    path = path.rstrip("`").lstrip(".")
    if match := _FIELD_ERROR.fullmatch(message):
        name = f"{path}.{match[2]}" if path else match[2]
        if match[1].startswith("missing"):
            return Refusal(f"the {part} is missing the required field `{name}`", field=part)
        known = () if path else kind.__struct_fields__
        hint = did_you_mean(name, known, template="`{}`") or (f"known fields: {', '.join(known)}" if known else "")
        return Refusal(f"unknown field `{name}` in the {part}", field=part, hint=hint)
    message = _TYPES.sub(
        lambda types: " or ".join(_TYPE_NAMES.get(word, word) for word in types[1].split(" | ")), message
    )
    return Refusal(f"{path or f'the {part}'}: {message[:1].lower()}{message[1:]}", field=part)
