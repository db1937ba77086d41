"""Decide which words can be a run's tag, as in `lm@prod`."""

import re
from typing import get_args

from ffd.core.model import WorkflowState
from ffd.errors import Refusal

MAX_TAG_CHARS = 63
TAG = re.compile(rf"[a-z0-9][a-z0-9._-]{{0,{MAX_TAG_CHARS - 1}}}")
RESERVED = ("latest", *get_args(WorkflowState))  # `NAME@failed` would look like a selection by state


def check_tag(tag: str) -> str:
    """Return `tag`, or raise `Refusal` if a run cannot have it."""
    if not TAG.fullmatch(tag):
        hint = f"use up to {MAX_TAG_CHARS} lower-case letters, digits, `.`, `_` and `-`, as in prod or v1.2"
        raise Refusal(f"{tag[:80]!r} is not a valid tag", field="tag", hint=hint)
    if tag in RESERVED:
        raise Refusal(f"{tag!r} is a reserved word", field="tag", hint="choose another tag, such as prod")
    return tag
