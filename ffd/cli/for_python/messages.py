"""The messages between a Python program and the child processes that work for it, `execute` and `read`.

The child decodes the program's configuration, and encodes replies. `ffd.sdk.installed.child_process` is the other end.
"""

import json
from typing import Any

import msgspec

from ffd.errors import FfdError
from ffd.portable.contexts import Config, Value
from ffd.sdk.calls import format_validation_error


def decode_config(values: list[list[str]]) -> Config:
    return Config(*(Value(*value) for value in values))


def encode_reply(**fields: Any) -> bytes:
    return json.dumps(fields).encode() + b"\n"


def encode_error(error: FfdError) -> bytes:
    """Encode an error as its nearest public class. The validation errors of a workflow become its message."""
    kind = next(kind for kind in type(error).__mro__ if kind.__module__ == FfdError.__module__)
    fields = {"message": error.message, "code": error.code, "hint": error.hint, "field": error.field}
    if faults := getattr(error, "faults", ()):
        fields["message"] = "\n".join(map(format_validation_error, msgspec.to_builtins(faults)))
        fields["hint"] = ""
    return encode_reply(error=kind.__name__, **fields)
