"""The verb `retry`: says first what will run again, then does it; perhaps with a mended document.

Never here: what runs again (`ffd.core.workflow.retry_plan`).
"""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

import click

from ffd.cli import embedded, exit_codes, output, refs
from ffd.cli.control import REFS
from ffd.cli.progress import Follower, make_view
from ffd.cli.run import PRETEND, Run, no_pretending
from ffd.cli.session import KEY, Session, Verb, pass_session, run_async
from ffd.cli.source import STDIN, Source, parse_params, read_source, say_refusal
from ffd.errors import Refusal
from ffd.view import formatting, terminal

if TYPE_CHECKING:
    from ffd.client.client import Client, Submission
    from ffd.core.commands import Done


@click.command(cls=Verb)
@REFS
@click.option("--with", "path", metavar="FILE", default=None, help="Use this corrected workflow file; - is stdin.")
@click.option(
    "-p", "--param", "pairs", multiple=True, metavar="NAME=VALUE", help="A parameter for that file; repeatable."
)
@click.option("--dry-run", is_flag=True, help="Only show what would run again.")
@click.option("--yes", is_flag=True, help="Do not ask before results of changed tasks are discarded.")
@PRETEND
@KEY
@pass_session
def retry(
    session: Session,
    targets: tuple[refs.Target, ...],
    path: str | None,
    pairs: tuple[str, ...],
    dry_run: bool,
    yes: bool,
    pretend: str,
    key: str,
) -> int:
    """Run again what failed or was cancelled, and the tasks that need it. What succeeded is kept.

    --with FILE continues with a corrected workflow file. Unchanged tasks keep their results; you are asked before
    results of changed tasks are discarded. If no daemon is running, this command brings its own and watches the
    workflow until it ends.
    """
    if path is None and pairs:
        raise click.UsageError("-p needs --with")
    if path is not None and len(targets) > 1:
        raise click.UsageError("--with works with a single REF")
    source = Source(b"", "") if path is None else read_source(path)
    document = None if path is None else _document(source, pairs)

    async def one(client: Client, ref: str) -> tuple[Done | None, int]:
        """What was done, None = nothing; and the exit code."""
        try:
            return await _retry(client, session, ref, document, dry_run, yes, key), exit_codes.OK
        except Refusal as refusal:
            if document is not None:
                return None, say_refusal(refusal, source)
            for line in exit_codes.lines_of(refusal, about=ref):
                terminal.say(line)
            return None, exit_codes.code_of(refusal)

    async def work(client: Client) -> int:
        codes = [(await one(client, target.workflow))[1] for target in targets]
        return next(filter(None, codes), exit_codes.OK)

    if dry_run:
        return session.read(work)
    is_alone = session.is_alone()
    if pretend and not is_alone:
        raise no_pretending(session.config)
    if not is_alone or not embedded.has_state(session.config):
        return session.call(work)

    def follow(ref: str) -> int:
        """There is no daemon that would run it: bring one, and stay until the workflow has ended."""

        async def begin(client: Client) -> Follower | int:
            page = None
            with suppress(Refusal):
                page = await client.get(ref)
            done, code = await one(client, ref)
            if done is None or page is None:
                return code
            changed = "" if path in (None, STDIN) else path or ""
            view = make_view("auto")
            return Follower(done.workflow, done.handle, view, changed, None, known=page.number, pretend=pretend)

        return run_async(Run(session, begin, pretend).to_the_end)

    codes = [follow(target.workflow) for target in targets]
    return next(filter(None, codes), exit_codes.OK)


def _document(source: Source, pairs: tuple[str, ...]) -> Submission:
    from ffd.client.client import Submission

    return Submission(
        source=source.data, filename=source.filename, params_text=parse_params(pairs), documents=source.documents
    )


async def _retry(
    client: Client, session: Session, ref: str, document: Submission | None, dry_run: bool, yes: bool, key: str
) -> Done | None:
    try:
        page = await client.preview_retry(ref, document=document)
    except Refusal as refusal:
        if dry_run or not key or refusal.code != "conflict":
            raise
    else:
        text = formatting.retry(page)
        if dry_run:
            output.write(terminal.cell(text) + "\n")
            return None
        terminal.say(text)
        if page.lost and not yes and session.may_ask():
            yes = click.confirm("continue?", err=True)
    # A key that was used before is answered as then, whatever became of the workflow.
    done = await client.retry(ref, key=key, document=document, may_lose=yes)
    output.write(terminal.cell(f"{done.handle} {done.state}") + "\n")
    return done
