"""The `ffd role`, `ffd whoami`, `ffd can` and `ffd audit` commands."""

from datetime import datetime
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, output
from ffd.cli.output import Column
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.cli.times import TimeType
from ffd.display import terminal
from ffd.display.user_label import user_label

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.protocol.role_shapes import AuditEntry

ROLES = ("read", "write", "operate", "admin", "exec")
SUBJECT = click.argument("subject")
ROLE = click.argument("name", metavar="ROLE", type=click.Choice(ROLES))


@click.group()
def role() -> None:
    """Manage the roles of users and groups.

    A role applies to a project and its subprojects. The roles are read, write, operate, admin and exec.
    """


def _place(project: str) -> str:
    return "all projects" if project == "*" else project


def _chosen_project(session: Session) -> str:
    """Return the value of --project. A default project is not enough to change who has access."""
    if "project" not in session.flags:
        raise click.UsageError('name the project with --project, or use --project "*" for all projects')
    return session.flags["project"]


@role.command(cls=ClientCommand)
@SUBJECT
@ROLE
@pass_session
def grant(session: Session, subject: str, name: str) -> None:
    """Give a user or a group a role in a project.

    SUBJECT is user:NAME or group:NAME. Name the project with --project.

    \b
      ffd role grant user:ana write --project research/llm
      ffd role grant group:sre operate --project '*'
    """
    project = _chosen_project(session)
    change = session.call(lambda client: client.grant_role(subject, name, project))
    text = f"{subject} {'now' if change.changed else 'already'} has the {name} role in {_place(project)}"
    output.write(terminal.cell(text) + "\n")
    for warning in change.warnings:
        terminal.say(f"warning: {warning}")


@role.command(cls=ClientCommand)
@SUBJECT
@ROLE
@pass_session
def revoke(session: Session, subject: str, name: str) -> None:
    """Remove a role that `ffd role grant` has given.

    SUBJECT is user:NAME or group:NAME. Name the project with --project.
    """
    project = _chosen_project(session)
    change = session.call(lambda client: client.revoke_role(subject, name, project))
    output.write(terminal.cell(f"revoked the {name} role of {subject} in {_place(project)}") + "\n")
    for other in change.remaining:
        terminal.say(f"note: {subject} still has the {other.role} role in {_place(other.project)}, from {other.source}")


@role.command(cls=ClientCommand)
@click.argument("subject", default="")
@output.output_option
@pass_session
def ls(session: Session, subject: str, form: str) -> None:
    """List the roles in the projects that you administer.

    With SUBJECT, list only the roles of that user or group. The list includes inherited roles and those from the
    daemon's settings.
    """
    roles = session.read(lambda client: client.roles(session.config.project.text, subject=subject))
    columns = [
        Column("PROJECT", lambda binding: binding.project),
        Column("SUBJECT", lambda binding: user_label(binding.subject, binding.display_name)),
        Column("ROLE", lambda binding: binding.role),
        Column("SOURCE", lambda binding: binding.source),
    ]
    output.emit_list(roles, columns, form, lambda binding: binding.subject, "no roles")


@click.command(cls=ClientCommand)
@output.object_option
@pass_session
def whoami(session: Session, form: str) -> None:
    """Show your user name, permissions, projects and groups."""
    caller = session.call(lambda client: client.whoami())
    projects = ["all projects" if project == "*" else f"{project} and below" for project in caller.projects]
    access = [
        ("Role", f"{role.role} in {'all projects' if role.project == '*' else role.project}, from {role.source}")
        for role in caller.roles
    ] or [("Permissions", ", ".join(caller.permissions) or "none"), ("Projects", ", ".join(projects) or "none")]
    rows = [("Name", user_label(caller.name, caller.display_name)), *access, ("Groups", ", ".join(caller.groups))]
    width = max(len(key) for key, value in rows if value) + 2
    text = "".join(f"{key + ':':<{width}}{terminal.cell(value)}\n" for key, value in rows if value)
    output.emit_object(caller, form, lambda: text, caller.name)
    for warning in caller.warnings:
        terminal.say(f"warning: {warning}")
    if caller.partial:
        terminal.say("note: this daemon is not the leader, so roles from `ffd role grant` are not shown")


@click.command(cls=ClientCommand)
@click.argument("verb")
@click.argument("target", default="")
@output.object_option
@pass_session
def can(session: Session, verb: str, target: str, form: str) -> int:
    """Tell whether you may perform an operation, and why. Exit with 0 for yes and 4 for no.

    VERB is an operation or a role. TARGET is a run, or a project if the operation does not act on a run.
    For a role, TARGET is a project if no run has that name.

    \b
      ffd can cancel llm.3
      ffd can submit research/llm
      ffd can admin --project research
    """
    verdict = session.call(
        lambda client: client.can(verb.replace("-", "_"), target, project=session.config.project.text)
    )
    answer = "yes" if verdict.allowed else "no"
    output.emit_object(verdict, form, lambda: terminal.cell(f"{answer}: {verdict.reason}") + "\n", answer)
    return exit_codes.OK if verdict.allowed else exit_codes.FORBIDDEN


AUDIT_COLUMNS = [
    Column("TIME", lambda entry: f"{datetime.fromtimestamp(entry.at_ms / 1000):%Y-%m-%d %H:%M:%S}"),
    Column("USER", lambda entry: user_label(entry.user, entry.display_name)),
    Column("FROM", lambda entry: entry.source),
    Column("ACTION", lambda entry: entry.action),
    Column("PROJECT", lambda entry: entry.project),
    Column("TARGET", lambda entry: entry.target),
    Column("OUTCOME", lambda entry: entry.outcome + (f" x{entry.count}" if entry.count > 1 else "")),
    Column("DETAIL", lambda entry: entry.detail),
    Column("ID", lambda entry: entry.id, wide=True),
]


@click.command(cls=ClientCommand)
@click.option("--user", default="", metavar="NAME", help="Show only this user's entries.")
@click.option("--since", type=TimeType(-1), default=0, help="Start at this time, such as 7d or 2030-01-31T08:00.")
@click.option("--until", type=TimeType(-1), default=None, help="End before this time.")
@click.option("--limit", type=click.IntRange(min=0), default=100, show_default=True, help="Use 0 for all entries.")
@output.output_option
@pass_session
def audit(session: Session, user: str, since: int, until: int | None, limit: int, form: str) -> None:
    """Show who changed what, and which requests were refused, newest first.

    You see the entries of the projects that you administer. --project selects one project and its subprojects.
    """

    async def read(client: Client) -> list[AuditEntry]:
        entries = []
        async for entry in client.audit(
            session.config.project.text,
            user=user,
            since_at_ms=since,
            until_at_ms=0 if until is None else max(until, 1),
            limit=limit and limit + 1,  # one more, to tell whether the list is complete
        ):
            if form == "jsonl" and not limit:  # an export can be too large for memory
                output.write(output.encode(entry) + "\n")
            else:
                entries.append(entry)
        return entries

    entries = session.read(read)
    output.emit_list(entries[: limit or None], AUDIT_COLUMNS, form, lambda entry: entry.id, "no matching entries")
    if len(entries) > limit > 0:
        terminal.say(f"showing the newest {limit} entries; use --limit to see more")
