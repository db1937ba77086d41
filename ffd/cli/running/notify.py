"""The `ffd notify` command, and the check behind the option `--notify`."""

from functools import partial
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes, output, refs
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.display import terminal
from ffd.display.notices import FAILING, delivery_text, kinds_text, wish_text
from ffd.errors import FfdError, Refusal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.protocol.notice_shapes import NoticePage

LASTING_HINT = (
    "run `ffd wait RUN; COMMAND`, or start a daemon with `ffd daemon start --config FILE`; see `ffd docs notifications`"
)


@click.command(cls=ClientCommand)
@click.argument("targets", type=refs.WORKFLOW, metavar="[REF]...", nargs=-1)
@click.option("--mine", is_flag=True, help="Apply to all your runs, now and later.")
@click.option("--on", metavar="KINDS", help="Some of start,problem,end (the default), or none.")
@output.object_option
@pass_session
def notify(session: Session, targets: tuple[refs.Target, ...], mine: bool, on: str | None, form: str) -> int:
    """Get a message when a run starts, fails or ends.

    The daemon sends it by mail or Slack. You can name any run that you may read. Without REF and --mine, this shows
    your address, what you have asked for, and the outcome of your latest message.

    \b
      ffd notify --mine
      ffd notify --mine --on problem
      ffd notify train.3
    """
    if on is not None and not (targets or mine):
        raise click.UsageError("--on needs a run or --mine")
    if session.has_no_daemon():
        raise Refusal("no daemon is running, and a temporary one sends no notices", code="conflict", hint=LASTING_HINT)
    kinds = None if on is None else [word.strip() for word in on.split(",")]

    async def work(client: Client) -> int:
        code = exit_codes.OK
        for target in targets or (None,):
            ref = target.workflow if target else ""
            try:
                page = await _request(client, ref, mine=mine, on=kinds)
            except Refusal as refusal:
                for line in exit_codes.format_error(refusal, about=ref if len(targets) > 1 else ""):
                    terminal.say(line)
                code = code or exit_codes.code_of(refusal)
            else:
                output.emit_object(
                    page, form, partial(_wish_line if ref else _page_text, page), page.deliveries[0].address
                )
        return code

    return session.call(work)


async def report_recipient(client: Client, project: str, is_quiet: bool) -> None:
    """Say where the notices of a new run go, or warn that there will be none. The run is submitted in any case."""
    try:
        page = await _request(client, "", project=project)
    except FfdError as error:
        reason = "; ".join(filter(None, (error.message, error.hint)))
        verb = "will" if isinstance(error, Refusal) else "may"
        terminal.say(terminal.cell(f"warning: you {verb} not be notified: {reason}"))
        return
    for delivery in page.deliveries:
        if delivery.is_failing:
            terminal.say(f"warning: {FAILING}")
        elif delivery.outcome == "refused":
            terminal.say(terminal.cell(f"warning: your latest notice was {delivery_text(delivery)}"))
        elif not is_quiet:
            terminal.say(terminal.cell(f"notices go to {delivery.address}"))


async def _request(
    client: Client, ref: str, *, mine: bool = False, on: list[str] | None = None, project: str = ""
) -> NoticePage:
    """Call `Client.notify`. A temporary daemon has no operator, so its refusal gets other advice."""
    try:
        return await client.notify(ref, mine=mine, on=on, project=project)
    except Refusal as refusal:
        if refusal.code == "conflict" and not refusal.field and (await client.status()).lifetime == "temporary":
            raise Refusal("a temporary daemon sends no notices", code="conflict", hint=LASTING_HINT) from None
        raise


def _wish_line(page: NoticePage) -> str:
    return terminal.cell(wish_text(page)) + "\n"


def _page_text(page: NoticePage) -> str:
    rows = [("your runs", kinds_text(page.mine))]
    rows += [(run.handle, f"{kinds_text(run.on)} ({run.project}, {run.state})") for run in page.runs]
    for delivery in page.deliveries:
        rows.append(("address", f"{delivery.address} (sink {delivery.sink})"))
        rows += [("latest", delivery_text(delivery))] if delivery.outcome else []
        rows += [("next", f"news is due at {terminal.timestamp(delivery.next_at_ms)}")] if delivery.next_at_ms else []
        rows += [("warning", FAILING)] if delivery.is_failing else []
    width = max(len(title) for title, _ in rows)
    return "".join(terminal.cell(f"{title:<{width}}  {text}") + "\n" for title, text in rows)
