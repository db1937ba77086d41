"""The rules that decide whether a user's roles satisfy the permission that an operation requires.

Suppose that a user has `admin` in `research` and `read` in `robotics`:

    required        in project      allowed
    write           research/llm    yes, because roles are inherited downwards
    write           robotics        no
    project_admin   research        yes
    operate         any             no, because nodes are shared by all projects
    admin           any             no, because quotas and the daemon need `admin` in all projects
    exec            research        no, because only the `exec` role includes it

With `daemon.exec_own_tasks`, `write` in a project also satisfies `exec` for the user's own workflows (see `owner_of`).
"""

import shlex
from collections.abc import Mapping

from ffd.core.pages import WorkflowPage
from ffd.plugins.ports import INCLUDED, Grant, Permission, Principal, is_within

ALL = "*"
SETTINGS = "the daemon's settings"  # the source of a role that names no other
WHOAMI_HINT = "run `ffd whoami` to see your permissions"
# For each required permission: the roles that satisfy it in their own project, and those that must cover all projects.
SATISFIED_BY: Mapping[str, tuple[tuple[Permission, ...], tuple[Permission, ...]]] = {
    "read": (("read", "write", "operate", "admin", "exec"), ()),
    "write": (("write", "admin"), ()),
    "operate": (("operate",), ("admin",)),
    "project_admin": (("admin",), ()),
    "admin": ((), ("admin",)),
    "exec": (("exec",), ()),
}
DAEMON_WIDE = ("operate", "admin")  # the project of a request does not matter for these


def covers(outer: str, project: str) -> bool:
    """Return whether a role in the project `outer` applies to `project`. Either can be "*"."""
    return outer == ALL or is_within(project, f"{outer}/")


def grant_for(principal: Principal, need: str, project: str | None = None) -> Grant | None:
    """Return a role that gives the user the permission `need` in `project`, or in any project if that is None."""
    in_project, in_all = SATISFIED_BY[need]
    is_anywhere = project is None or need in DAEMON_WIDE
    for grant in principal.all_grants:
        if grant.role in in_all and grant.project == ALL:
            return grant
        if grant.role in in_project and (is_anywhere or covers(grant.project, project or "")):
            return grant
    return None


def holds(principal: Principal, need: str, project: str | None = None) -> bool:
    """Return whether the user has the permission `need` in `project`, or in any project if that is None."""
    if (project is None or need in DAEMON_WIDE) and need in principal.granted:
        return True  # a token without projects can still view the cluster, or operate nodes
    return grant_for(principal, need, project) is not None


def owner_of(page: WorkflowPage) -> str:
    """Return the user who submitted a workflow, or "" if it was changed and another user last started it.

    Such a workflow can run the code and parameters of one user on the files of the other, so it belongs to neither.
    An unchanged retry, such as an operator's after a node failure, runs only what the submitter chose.
    """
    return page.by if page.retried_by in ("", page.by) or page.retried_unchanged else ""


def may_enter_own(principal: Principal, project: str | None = None) -> bool:
    """Return whether `daemon.exec_own_tasks` applies to the user in `project`, or in any project if that is None.

    It needs `write`, with which the user could submit a task that has the same secrets. It never applies to a CI job,
    because other jobs have the same name.
    """
    return not principal.is_job and holds(principal, "write", project)


def denial_hint(principal: Principal, need: str, project: str | None = None) -> str:
    """Say what to do about a missing permission. For `exec`, which no other role includes, name the grant."""
    if need != "exec":
        return WHOAMI_HINT
    projects = {project} if project else {grant.project for grant in principal.all_grants} - {ALL}
    where = projects.pop() if len(projects) == 1 else "PROJECT"
    command = shlex.join(("ffd", "role", "grant", f"user:{principal.name}", "exec", "--project", where))
    return f"ask an admin to run `{command}`"


def permissions_of(principal: Principal, project: str | None = None) -> tuple[Permission, ...]:
    """Return the user's permissions in `project`, or those that it has in any project if that is None."""
    return tuple(name for name in INCLUDED if holds(principal, "project_admin" if name == "admin" else name, project))


def denial(principal: Principal, verb: str, need: str, project: str | None = None) -> str:
    """Explain why the user may not perform the operation `verb`, which requires the permission `need`."""
    project = None if need in DAEMON_WIDE else project
    held = " and ".join(permissions_of(principal, project)) or "none"
    if need in DAEMON_WIDE and holds(principal, "project_admin"):
        required = "the operate permission" if need == "operate" else "the admin permission in all projects"
        return f"{verb} requires {required}, but {principal.name} is an admin of some projects only"
    required = f"{verb} requires the {need.removeprefix('project_')} permission"
    if project is None:
        return f"{required}, but {principal.name} has {held}"
    return f"{required} in {place(project)}, but {principal.name} has {held} there"


def place(project: str) -> str:
    return "all projects" if project == ALL else f"project {project}"
