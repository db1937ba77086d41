"""The exit codes of ffd, on which scripts depend, and the one place that turns an error into a code and a message.

Called by `main` around every verb. Never here: tracebacks (an error that is none of ours is a bug: `main` says so).
"""

from __future__ import annotations

from ffd.errors import FfdError, PluginError, Refusal, WrongSettings

OK = 0
FAILED = 1  # the workflow failed; a check found faults
USAGE = 2
INVALID = 3  # a document with faults
FORBIDDEN = 4
UNREACHABLE = 5
NOT_FOUND = 6
REFUSED = 7
TIMED_OUT = 8
CANCELLED = 9
INTERRUPTED = 130

BY_STATE = {"succeeded": OK, "failed": FAILED, "cancelled": CANCELLED}
BY_REFUSAL = {
    "invalid": USAGE,  # an argument; faults of documents are told apart by `faults`
    "not_found": NOT_FOUND,
    "forbidden": FORBIDDEN,
    "unauthenticated": FORBIDDEN,
}


def code_of(error: FfdError) -> int:
    """The exit code for one of our errors."""
    if getattr(error, "faults", ()):
        return INVALID
    if isinstance(error, Refusal):
        return BY_REFUSAL.get(error.code, REFUSED)
    if isinstance(error, WrongSettings):
        return USAGE  # what supervises a daemon need not start it again
    if isinstance(error, PluginError):
        return REFUSED
    return UNREACHABLE  # nobody there, or a daemon that could not answer: never the same as a workflow that failed


def lines_of(error: FfdError, about: str = "") -> list[str]:
    """What stderr says: the message, then what to do about it. `about`: one of several things that were asked for."""
    message = error.message if about in error.message else f"{about}: {error.message}"
    if error.code in ("invalid", "limit") and error.field.rpartition(".")[2] not in message:
        message += f" ({error.field})"
    return [f"error: {message}", f"hint: {error.hint}"] if error.hint else [f"error: {message}"]
