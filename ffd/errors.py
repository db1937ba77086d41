"""The four errors that cross a package's border; each class says who must act. Anything else that is raised is our bug.
And how one of them gets from task to task.

Imported by every package; imports nothing of ours.
"""

from __future__ import annotations

__all__ = ["Fenced", "FfdError", "PluginError", "Refusal", "Unanswered", "Unavailable", "WrongSettings"]


class FfdError(Exception):
    """Base of the errors below. `code` is a stable word, `message` one sentence, `hint` what to do about it."""

    code = "internal"

    def __init__(self, message: str, *, code: str = "", hint: str = "", field: str = "") -> None:
        has_notes = hasattr(self, "add_note")  # since Python 3.11; tasks may have an older one
        super().__init__(message if has_notes or not hint else f"{message}\nhint: {hint}")
        self.message = message
        self.code = code or type(self).code
        self.hint = hint
        self.field = field
        if hint and has_notes:
            self.add_note(f"hint: {hint}")  # a traceback shows it, as in a task that does not catch us


class Refusal(FfdError):
    """The user asked for what cannot be done. Nothing has changed.

    Codes: `invalid` (a document or argument), `not_found`, `conflict` (state or idempotency key), `limit` (a named
    limit; `field` names its setting), `forbidden`, `unauthenticated`, `superseded` (a stale attempt's token),
    `unsupported`, `storage_full`.
    """

    code = "invalid"


class Fenced(FfdError):
    """A commit was refused because a higher epoch exists: this process is no longer the leader and must step down."""

    code = "fenced"


class Unavailable(FfdError):
    """Try later: no leader, a store that is away, a daemon that is stopping. Idempotent calls are safe to repeat."""

    code = "unavailable"


class Unanswered(Unavailable):
    """It was asked for, and nobody knows whether it was done."""

    def __init__(self, message: str) -> None:
        super().__init__(message, hint="it may have succeeded: check before retrying")


class PluginError(FfdError):
    """The operator must act: a plugin is misconfigured or its backend misbehaves. `WrongSettings` where only other
    settings help, and starting again does not."""

    code = "plugin"


class WrongSettings(PluginError):
    """The daemon cannot run with these settings, on this state. Codes: `lost_commits`, and `wrong_password`, of
    one that is read from a file each time: a daemon that starts tries again for some minutes."""


def why_unreachable(raised: BaseException) -> str:
    """What the error of a connection means, in words; "" for one that says nothing."""
    if isinstance(raised, FileNotFoundError):
        return "there is no such socket"
    if isinstance(raised, ConnectionRefusedError):
        return "nobody listens there"
    if getattr(raised, "reason", "") == "WRONG_VERSION_NUMBER":  # of OpenSSL
        return "it does not speak TLS; write grpc:// for grpcs://"
    if untrusted := getattr(raised, "verify_message", ""):
        return f"its certificate is not trusted: {untrusted}"
    return getattr(raised, "strerror", None) or str(raised)


def copy_of(error: FfdError) -> FfdError:
    """The same error again: one exception object must not be raised in several tasks."""
    return type(error)(error.message, code=error.code, hint=error.hint, field=error.field)


def only_error(raised: BaseException) -> BaseException:
    """What a task group wrapped, as it was raised: it wraps even a single error. Of several the first one of ours, else
    the first."""
    leaves: list[BaseException] = []
    pending = [raised]
    while pending:
        error = pending.pop(0)
        if isinstance(error, BaseExceptionGroup):  # noqa: F821 (there are none before Python 3.11)
            pending.extend(error.exceptions)
        else:
            leaves.append(error)
    return next((leaf for leaf in leaves if isinstance(leaf, FfdError)), leaves[0])
