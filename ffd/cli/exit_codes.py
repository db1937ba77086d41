"""The CLI's exit codes, and the conversion of errors to exit codes and messages.

Scripts depend on these codes, so their values must not change.
"""

from ffd.cli import hints
from ffd.cli.session import Session
from ffd.errors import FfdError, PluginError, Refusal, WrongSettings

OK = 0
FAILED = 1  # the run failed, or a check found errors
USAGE = 2
INVALID = 3  # the workflow file is invalid
FORBIDDEN = 4
UNREACHABLE = 5
NOT_FOUND = 6
REFUSED = 7
TIMED_OUT = 8
CANCELLED = 9
HUNG_UP = 129  # the terminal was closed
INTERRUPTED = 130

BY_STATE = {"succeeded": OK, "failed": FAILED, "cancelled": CANCELLED}
BY_REFUSAL = {
    "invalid": USAGE,  # an invalid argument; errors in workflow files have a `faults` attribute and map to INVALID
    "not_found": NOT_FOUND,
    "forbidden": FORBIDDEN,
    "unauthenticated": FORBIDDEN,
}


def code_of(error: FfdError) -> int:
    """Return the exit code for an ffd error."""
    if getattr(error, "faults", ()):
        return INVALID
    if isinstance(error, Refusal):
        return BY_REFUSAL.get(error.code, REFUSED)
    if isinstance(error, WrongSettings):
        return USAGE  # tells a service manager that restarting the daemon will not help
    if isinstance(error, PluginError):
        return REFUSED
    return UNREACHABLE  # scripts must be able to distinguish an unavailable daemon from a failed workflow


def format_error(error: FfdError, about: str = "", session: Session | None = None) -> list[str]:
    """Format an error as an `error:` line and an optional `hint:` line.

    If a command has several targets, `about` names the target that failed.
    `session` completes the hint if the command has already ended.
    """
    message = error.message if about in error.message else f"{about}: {error.message}"
    if error.code in ("invalid", "limit") and error.field.rpartition(".")[2] not in message:
        message += f" ({error.field})"
    return (
        [f"error: {message}", f"hint: {hints.complete(error.hint, session)}"] if error.hint else [f"error: {message}"]
    )
