"""The verb `submit`, and what it shares with `run`: an order for one workflow, and its options.

Never here: reading files (`source`), whether a document is valid (the daemon's business), following (`progress`).
"""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from ffd.cli import exit_codes, output
from ffd.cli.progress import progress_option
from ffd.cli.session import Session, Verb, pass_session
from ffd.cli.source import Source, given_params, read_source, say_refusal
from ffd.errors import Refusal
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.client.client import Client, SubmitResult

PRIORITY = click.IntRange(0, 1000)


class Order(NamedTuple):
    """What to submit, with all that was given beside the document."""

    source: Source
    params: dict[str, Any]
    params_text: dict[str, str]
    priority: int | None = None
    key: str = ""
    dry_run: bool = False
    no_cache: bool = False

    async def send(self, client: Client, session: Session) -> SubmitResult:
        """Submit it. DocumentRefusal carries the faults."""
        config = session.config
        is_local = config.address.text.startswith("unix:")
        return await client.submit(
            self.source.data,
            filename=self.source.filename,
            params=self.params,
            params_text=self.params_text,
            project=session.flags.get("project", ""),
            priority=self.priority,
            key=self.key,
            base_dir=os.getcwd() if is_local else "",
            dry_run=self.dry_run,
            no_cache=self.no_cache,
            documents=self.source.documents,
        )


def params_options(command: Any) -> Any:
    """Options for parameters, project and priority, on `run` and `submit`."""
    for option in (
        click.option("--no-cache", is_flag=True, help="Run all tasks, also those whose result is known."),
        click.option("--priority", type=PRIORITY, default=None, help="0-1000; higher starts first."),
        click.option(
            "--params-file",
            metavar="FILE",
            default=None,
            help="Parameters as a YAML or JSON map; - is stdin. -p overrides them.",
        ),
        click.option(
            "-p", "--param", "pairs", multiple=True, metavar="NAME=VALUE", help="Set a parameter; repeatable."
        ),
    ):
        command = option(command)
    return command


@click.command(cls=Verb)
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@params_options
@click.option("--dry-run", is_flag=True, help="Check the file with the daemon, and submit nothing.")
@click.option("--wait", is_flag=True, help="Watch until the end, as run does.")
@click.option("--idempotency-key", "key", default="", help="Submitting again with the same key has no effect.")
@progress_option
@output.object_option
@pass_session
def submit(
    session: Session,
    files: tuple[str, ...],
    pairs: tuple[str, ...],
    params_file: str | None,
    priority: int | None,
    no_cache: bool,
    dry_run: bool,
    wait: bool,
    key: str,
    progress: str,
    form: str,
) -> int:
    """Submit workflows to the daemon and print the name of each. FILE - reads it from stdin."""
    if key and len(files) > 1:
        raise click.UsageError("--idempotency-key works with a single FILE")
    typed, texts = given_params(pairs, params_file)
    orders = [Order(read_source(path), typed, texts, priority, key, dry_run, no_cache) for path in files]

    async def work(client: Client) -> int:
        results, code = await _send_all(client, session, orders, form)
        followed = await _follow_all(client, session, results, progress) if wait and not dry_run else exit_codes.OK
        return code or followed

    return session.call(work)


async def _send_all(client: Client, session: Session, orders: list[Order], form: str) -> tuple[list[SubmitResult], int]:
    """Submit each; a refused one does not keep the others back. The first refusal's exit code."""
    results, code = [], exit_codes.OK
    for order in orders:
        try:
            result = await order.send(client, session)
        except Refusal as refusal:
            about = order.source.filename if len(orders) > 1 else ""
            refused = say_refusal(refusal, order.source, about)  # each is told, the first decides
            code = code or refused
        else:
            _print(result, order, form)
            results.append(result)
    return results, code


def _print(result: SubmitResult, order: Order, form: str) -> None:
    for warning in result.warnings:
        terminal.say(f"warning: {warning}")
    if order.dry_run and form == "text":
        terminal.say(f"{order.source.filename} is valid; nothing was submitted")
        return
    output.emit_object(result, form, lambda: terminal.cell(result.handle) + "\n", result.handle)


async def _follow_all(client: Client, session: Session, results: list[SubmitResult], mode: str) -> int:
    """Follow one after the other; the first result that is not a success is the exit code."""
    from ffd.cli import progress
    from ffd.cli.interrupts import Interrupts

    code = exit_codes.OK
    for result in results:
        follower = progress.Follower(result.workflow, result.handle, progress.make_view(mode))
        interrupts = Interrupts(session.may_ask())
        page = await follower.follow(client, interrupts)
        if page is None:
            terminal.say(f"{result.handle} continues; ffd wait {result.handle} waits for it")
            return exit_codes.INTERRUPTED
        code = code or exit_codes.BY_STATE[page.state]
    return code
