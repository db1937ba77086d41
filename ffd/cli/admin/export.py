"""The `ffd export` commands, which show and control the delivery of events to sinks."""

from typing import TYPE_CHECKING

import click

from ffd.cli import output
from ffd.cli.output import Column
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.cli.times import TimeType, local_time
from ffd.core.text import duration_text
from ffd.display import terminal

if TYPE_CHECKING:
    from ffd.protocol.export_shapes import SinkStatus

COLUMNS = (
    Column("NAME", lambda sink: sink.name),
    Column("KIND", lambda sink: sink.kind),
    Column("STATE", lambda sink: sink.state),
    Column("LAG", lambda sink: duration_text(sink.lag_ms // 1000 * 1000), right=True),
    Column("POSITION", lambda sink: sink.position, right=True),
    Column("SKIPPED", lambda sink: str(sink.skipped_count), right=True),
    Column("GAPS", lambda sink: str(sink.gap_count), right=True),
    Column("SHORTENED", lambda sink: str(sink.shortened_count), right=True, wide=True),
    Column("SENT", lambda sink: str(sink.sent_count), right=True, wide=True),
    Column("ERRORS", lambda sink: str(sink.error_count), right=True, wide=True),
    Column("SERVER", lambda sink: sink.server, wide=True),
)


@click.group()
def export() -> None:
    """Show and control the delivery of events to brokers, databases and webhooks.

    Sinks are configured in the daemon's settings, in [[export.sinks]] tables. These commands are for admins.
    """


@export.command("ls", cls=ClientCommand)
@output.output_option
@pass_session
def export_ls(session: Session, form: str) -> None:
    """List the sinks with their lag and their latest problems.

    LAG is the age of the oldest event that the sink still needs. SKIPPED counts the events that the server refused.
    GAPS counts the runs that retention removed before the sink had all their events.
    """
    sinks = session.call(lambda client: client.sinks())
    output.emit_list(sinks, COLUMNS, form, lambda sink: sink.name, empty="no event sinks are configured")
    if form in ("table", "wide"):
        lines = [terminal.cell(f"{sink.name}: {problem}") + "\n" for sink in sinks for problem in _problems(sink)]
        output.write("".join(["\n", *lines] if lines else []))


def _problems(sink: SinkStatus) -> list[str]:
    error = sink.last_error and f"last error at {local_time(sink.last_error_at_ms)}: {sink.last_error}"
    return [text for text in (error, sink.last_refusal, sink.last_gap) if text]


@export.command("replay", cls=ClientCommand)
@click.argument("name", metavar="SINK")
@click.option("--all", "is_all", is_flag=True, help="Start at the oldest stored event.")
@click.option(
    "--since",
    "since_at_ms",
    type=TimeType(sign=-1),
    help="Start at this time: a duration before now, or a time such as 2030-01-31T08:00.",
)
@click.option("--after", metavar="ID", default="", help="Start after the event with this ID, such as 12.3.")
@pass_session
def export_replay(session: Session, name: str, is_all: bool, since_at_ms: int | None, after: str) -> None:
    """Send stored events to a sink again.

    The events get new deduplication keys, so brokers accept them again. If the starting point is later than the sink's
    position, the events in between are not sent.
    """
    if [is_all, since_at_ms is not None, bool(after)].count(True) != 1:
        raise click.UsageError("give exactly one of --all, --since and --after")
    sink = session.call(lambda client: client.replay_sink(name, after=after, since_at_ms=since_at_ms or 0))
    output.write(terminal.cell(f"{sink.name} continues after {sink.position}") + "\n")
