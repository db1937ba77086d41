"""The findings of the checks at submission. A certain mistake is refused, and anything merely likely is a warning."""

from __future__ import annotations

from typing import NamedTuple


class ScriptFinding(NamedTuple):
    """A mistake at `offset` of a shell script."""

    offset: int
    message: str
    hint: str
    is_certain: bool = True


class CertainMistake(str):
    """A warning for which a submission is refused. As text, it is the message followed by the hint."""

    message: str
    hint: str

    def __new__(cls, message: str, hint: str) -> CertainMistake:
        mistake = super().__new__(cls, f"{message}; {hint}" if hint else message)
        mistake.message = message
        mistake.hint = hint
        return mistake


def as_warning(message: str, hint: str, is_certain: bool) -> str:
    """Return a `CertainMistake`, or the same text as a plain warning."""
    mistake = CertainMistake(message, hint)
    return mistake if is_certain else str(mistake)


def prefixed(prefix: str, warning: str) -> str:
    """Put text before a warning, which stays a `CertainMistake` if it is one."""
    if isinstance(warning, CertainMistake):
        return CertainMistake(prefix + warning.message, warning.hint)
    return prefix + warning
