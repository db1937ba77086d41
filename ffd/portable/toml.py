"""Parse TOML on every Python that the SDK supports.

`tomli` is used where `tomllib` is missing (before Python 3.11) or rejects TOML 1.1, which uv accepts. The standalone
SDK contains it as `ffd._tomli`, so that it neither needs nor shadows the user's own copy.
"""

from __future__ import annotations

from contextlib import suppress
from importlib import import_module
from importlib.util import find_spec
from typing import Any


def parse_toml(text: str) -> dict[str, Any]:
    """Return the tables of a document, ignoring a byte order mark. Raise ValueError if it is invalid."""
    text = text.removeprefix("\ufeff")
    with suppress(ImportError, ValueError, RecursionError):
        import tomllib

        return tomllib.loads(text)
    tomli = import_module("ffd._tomli" if find_spec("ffd._tomli") else "tomli")
    try:
        return dict(tomli.loads(text))
    except RecursionError:
        raise ValueError("the values are nested too deeply") from None
