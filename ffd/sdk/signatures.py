"""Read a user's function without evaluating its annotations, which may name what only a type checker imports."""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    if sys.version_info < (3, 14):
        return inspect.signature(function)
    from annotationlib import Format

    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def written_annotations(owner: Any) -> dict[str, Any]:
    """Return the annotations of a function or class. From Python 3.14 on, they are all text."""
    if sys.version_info < (3, 14):
        return getattr(owner, "__annotations__", {})
    from annotationlib import Format, get_annotations

    return get_annotations(owner, format=Format.STRING)
