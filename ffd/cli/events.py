"""The verbs `events` and `watch`: what happened, and what happens now.

Never here: how events look to other programs (`ffd.core.views.public_events`).
"""

from __future__ import annotations

import os
import re
import time
from pathlib import Path
from typing import TYPE_CHECKING

import click

from ffd.cli import output, refs
from ffd.cli.session import Session, Verb, pass_session
from ffd.errors import Refusal
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import EventPage, PublicEvent

START = "0.0"  # the beginning of the event log
PLACE = re.compile(r"[0-9]{1,18}(\.[0-9]{1,18})?")  # in it: the ID of an event, or a whole commit
FORMATS = click.option(
    "-o",
    "--output",
    "form",
    type=click.Choice(("text", "jsonl")),
    default="text",
    show_default=True,
    help="Output format, one event per line. jsonl is ffd's own form; for other systems use events --export.",
)


def event_line(event: EventPage | PublicEvent, form: str = "text") -> str:
    """One event as one line: when, of which workflow, what (its text names task, item and attempt)."""
    if form == "jsonl":
        return output.encode(event) + "\n"
    if form == "export":
        return output.encode_short(event) + "\n"
    clock = time.strftime("%H:%M:%S", time.localtime(event.at_ms / 1000))
    handle = getattr(event, "handle", "") or event.workflow or "-"
    return terminal.cell(f"{clock}  {handle}  {event.text}") + "\n"


@click.command(cls=Verb)
@click.argument("target", type=refs.WORKFLOW, metavar="[REF]", required=False)
@click.option(
    "--export",
    is_flag=True,
    help="JSON lines in a stable form, for other systems; without REF, of all workflows that you may see.",
)
@click.option("--since", default=START, metavar="ID", help="Only events after the one with this ID.")
@click.option(
    "--mark",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Continue where the last call with this file stopped; the file keeps the position.",
)
@click.option("--follow", is_flag=True, help="Keep printing events as they happen.")
@FORMATS
@pass_session
def events(
    session: Session, target: refs.Target | None, export: bool, since: str, mark: Path | None, follow: bool, form: str
) -> None:
    """Print the events of a workflow so far, oldest first. Without REF, those of the cluster: changes to nodes, tenants
    and quotas, and who made them."""
    ref = target.workflow if target else ""
    if since and not PLACE.fullmatch(since):
        raise Refusal(f"--since: {since!r:.80} is not the ID of an event", hint="as 12.3, from --export", field="since")
    token = _read_mark(mark) or since

    async def work(client: Client) -> None:
        read = client.events if export or form == "text" else client.watch
        async for page in read(ref, token=token, project=_project(session, ref), follow=follow):
            if page.gap:
                terminal.say("-- some events are missing here: the daemon no longer has them --")
            kept = [event for event in page.events if ref or export or is_of_cluster(event)]
            output.write("".join(event_line(event, "export" if export else form) for event in kept))
            if mark is not None:
                _write_mark(mark, page.token)

    if follow:
        session.call(work)
    else:
        session.read(work)


def is_of_cluster(event: EventPage | PublicEvent) -> bool:
    """Does it tell of nodes or tenants?"""
    return not event.workflow and getattr(event, "kind", "") not in ("SpecAdded", "KeyRemembered")


def _project(session: Session, ref: str) -> str:
    """The one that was asked for on the command line: others only say where a REF is looked up."""
    return "" if ref else session.flags.get("project", "")


def _read_mark(path: Path | None) -> str:
    """The place that the file keeps; "" when there is none yet."""
    if path is None:
        return ""
    try:
        place = path.read_text().strip()
    except FileNotFoundError:
        return ""
    except (OSError, UnicodeDecodeError) as error:
        raise Refusal(f"cannot read the mark {path}: {error}", field="mark") from None
    if place and not PLACE.fullmatch(place):
        hint = "name another file, or remove it to start from the beginning"
        raise Refusal(f"{path} is no mark: it holds no place in the event log", hint=hint, field="mark")
    return place


def _write_mark(path: Path, token: str) -> None:
    """At once or not at all. What was printed before a crash may come again, nothing is left out."""
    beside = path.with_name(f".{path.name}.{os.getpid()}")
    try:
        beside.write_text(f"{token}\n")
        beside.replace(path)
    except OSError as error:
        raise Refusal(f"cannot write the mark {path}: {error.strerror}", field="mark") from None


@click.command(cls=Verb)
@click.argument("target", type=refs.WORKFLOW, metavar="[REF]", required=False)
@click.option("--all", "from_start", is_flag=True, help="Start with the events so far.")
@FORMATS
@pass_session
def watch(session: Session, target: refs.Target | None, from_start: bool, form: str) -> None:
    """Print events as they happen: of one workflow until it has ended, of a project with --project, or of all workflows
    that you may see."""
    ref = target.workflow if target else ""

    async def work(client: Client) -> None:
        read = client.events if form == "text" else client.watch
        async for page in read(ref, token=START if from_start else "", project=_project(session, ref)):
            if page.gap:
                terminal.say("-- some events are missing here: this command was too slow --")
            output.write("".join(event_line(event, form) for event in page.events))

    session.call(work)
