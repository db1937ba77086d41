"""Parse and format references to workflows, tasks, items and replicas.

A reference is `REF`, `REF/task` or `REF/task[item]`. A task or item can be followed by `.rank` or `#attempt:rank`.

The daemon resolves `REF`, which can be `name.N`, `name`, `@latest`, an ID or a prefix. The corresponding CLI argument
types are in `ffd.cli.refs`.
"""

import re
from typing import NamedTuple

from ffd.errors import Refusal

_TARGET = re.compile(
    r"(?P<workflow>[^/\s]+)"
    r"(?:/(?P<task>[a-z][a-z0-9_]{0,62})"
    r"(?:\[(?P<item>\d{1,9})\])?(?:#(?P<attempt>\d{1,9}))?(?:[.:](?P<rank>\d{1,9}))?)?/?"
)


class Target(NamedTuple):
    """A parsed reference to a workflow or to one of its tasks, items or replicas.

    Attributes:
        workflow: The workflow reference, which the daemon resolves.
        task: The task name, or "" for the whole workflow.
        item: The item index, or -1 if unspecified.
        attempt: The attempt number, or 0 if unspecified.
        rank: The replica's rank, or -1 if unspecified.
    """

    workflow: str
    task: str = ""
    item: int = -1
    attempt: int = 0
    rank: int = -1


def parse(text: str) -> Target:
    """Parse a reference such as `llm.42/train[3]`. Raise `Refusal` if the syntax is invalid."""
    match = _TARGET.fullmatch(text)
    if match is None:
        raise Refusal(
            f'"{text}" is not a valid reference: expected REF, REF/task, REF/task[item] or REF/task[item].rank'
        )
    return Target(
        match["workflow"],
        match["task"] or "",
        -1 if match["item"] is None else int(match["item"]),
        int(match["attempt"] or 0),
        -1 if match["rank"] is None else int(match["rank"]),
    )


def format_ref(workflow: str, task: str = "", item: int = -1, attempt: int = 0, rank: int = -1) -> str:
    """Format a reference such as `llm.42/train[3]`. This is the inverse of `parse`."""
    if not task:
        return workflow
    text = f"{workflow}/{task}"
    text += f"[{item}]" if item >= 0 else ""
    text += f"#{attempt}" if attempt else ""
    if rank < 0:
        return text
    separator = ":" if attempt else "."
    return f"{text}{separator}{rank}"
