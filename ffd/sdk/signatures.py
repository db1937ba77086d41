"""Read the signature of a user's function, whose annotations may name what only a type checker imports."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any, get_type_hints


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info < (3, 14):
        return inspect.signature(function)
    from annotationlib import Format

    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def type_hints(owner: Any) -> dict[str, Any]:
    """Return the resolved annotations of a function or class. Only the `T` of `Pickled[T]` may be unknown."""
    try:
        return get_type_hints(owner)
    except (NameError, TypeError):
        from ffd.sdk._authoring.old_unions import hints_with_unions

        return hints_with_unions(owner)
