"""The types that the API uses for roles, users and the audit log."""

import msgspec

from ffd.core.pages import WorkflowPage
from ffd.protocol.schedule_shapes import SchedulePage

__all__ = ["AuditEntry", "AuditPage", "RoleBinding", "RoleChange", "RoleList", "UserPage", "Verdict"]


class RoleBinding(msgspec.Struct, frozen=True):
    """A role that a user or a group has in a project and its subprojects.

    Attributes:
        subject: `user:NAME` or `group:NAME`.
        project: The project, or "*" for all projects.
        role: One of read, write, operate, admin and exec.
        source: Where the role is configured: `ffd role grant`, or a part of the daemon's settings.
        display_name: In a list of roles, the user's display name, or "".
    """

    subject: str
    project: str
    role: str
    source: str = ""
    display_name: str = ""


class RoleList(msgspec.Struct, frozen=True):
    """A page of roles. `more` tells whether further roles follow."""

    roles: tuple[RoleBinding, ...] = ()
    more: bool = False


class RoleChange(msgspec.Struct, frozen=True):
    """The response to granting or revoking a role.

    Attributes:
        changed: False if the role was already granted, or already absent.
        remaining: After a revocation, the subject's other roles that still apply to the project.
        warnings: After a grant, why the subject may not be the intended one.
    """

    changed: bool
    remaining: tuple[RoleBinding, ...] = ()
    warnings: tuple[str, ...] = ()


class Verdict(msgspec.Struct, frozen=True):
    """The answer to whether the caller may perform an operation, with the reason."""

    allowed: bool
    reason: str


class UserPage(msgspec.Struct, frozen=True, kw_only=True):
    """A user's access, and the work that continues in their name.

    Attributes:
        name: The name that identifies the user, as `ffd whoami` shows it to them.
        display_name: The person's name from single sign-on. Users may be able to choose it, so it identifies no one.
        is_blocked: Whether the daemon refuses the user's requests. `blocked_by` and `blocked_at_ms` tell who and when.
        token_expires_at_ms: When the newest single sign-on token that the daemon has seen expires or expired, or 0.
        groups: The groups that count for the user's schedules.
        roles: The roles that count for the user's schedules. They do not apply while the user is blocked.
        schedules: The schedules that the user owns.
        workflows: The unfinished workflows that the user submitted or last retried, oldest first.
        more: Whether a list was cut short.
        changed: False if blocking or unblocking found the user in that state already, and in a plain lookup.
        warnings: What is probably wrong with the user's name or roles, and the limits of a block.
    """

    name: str
    display_name: str = ""
    is_blocked: bool = False
    blocked_by: str = ""
    blocked_at_ms: int = 0
    token_expires_at_ms: int = 0
    groups: tuple[str, ...] = ()
    roles: tuple[RoleBinding, ...] = ()
    schedules: tuple[SchedulePage, ...] = ()
    workflows: tuple[WorkflowPage, ...] = ()
    more: bool = False
    changed: bool = False
    warnings: tuple[str, ...] = ()


class AuditEntry(msgspec.Struct, frozen=True):
    """A change or a refused request. Entries are stored by field position, so add new fields last, with defaults.

    Attributes:
        id: A unique ID. IDs sort by time.
        at_ms: When it happened, in Unix milliseconds.
        user: The caller, or "" if authentication failed.
        source: The caller's IP address, or `unix:uid=N` on a Unix socket.
        action: The operation, such as `cancel`.
        project: The project, or "" if the operation concerns the whole daemon or the project is unknown.
        target: What was changed, such as a workflow's handle.
        detail: The options of the operation. It never contains parameter values or free text.
        outcome: `ok`, or the error code of a refusal, such as `forbidden`.
        count: How many identical refusals the entry stands for, within an hour of `at_ms`.
        display_name: The user's current display name, or "". The daemon adds it when the entry is read.
    """

    id: str
    at_ms: int
    user: str
    source: str
    action: str
    project: str
    target: str
    detail: str
    outcome: str
    count: int
    display_name: str = ""


class AuditPage(msgspec.Struct, frozen=True):
    """Audit entries, newest first. Unless `next` is empty, pass it as `before` to continue, even after a short page."""

    entries: tuple[AuditEntry, ...] = ()
    next: str = ""
