"""The `ffd submit` command, and the submission code and options that it shares with `ffd run`."""

from __future__ import annotations

import os
import re
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from ffd._cli import exit_codes, output
from ffd._cli.running.one_line.options import OneLineCommand, job_options, parse_job
from ffd._cli.running.progress import progress_option
from ffd._cli.running.python_check import python_warnings
from ffd._cli.session import Session, pass_session
from ffd._cli.source import COMMAND_SOURCE, Source, collect_params, read_source, report_rejection
from ffd._view import terminal
from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client._client import Client, SubmitResult
    from ffd.sdk._code.upload import Snapshot

PRIORITY = click.IntRange(0, 1000)
CODE = click.option(
    "--code",
    "code_dir",
    metavar="DIR",
    default="",
    help="Send this directory as the workflow's code, in place of the directory in its `code` field.",
)
_CODE_KEY = re.compile(rb"""\bcode["']?\s*:|^\xff\xfe|^\xfe\xff""")  # the key `code`, or UTF-16


class WorkflowSubmission(NamedTuple):
    """A workflow file together with the parameters and options to submit it with."""

    source: Source
    params: dict[str, Any]  # typed values from --params-file
    params_text: dict[str, str]  # unparsed values from -p
    priority: int | None = None
    key: str = ""  # idempotency key
    dry_run: bool = False
    no_cache: bool = False
    code_dir: str = ""

    async def send(self, client: Client, session: Session, is_quiet: bool = False) -> SubmitResult:
        """Submit the workflow with its code. If the file is invalid, raise `DocumentRefusal` with its errors.

        `is_quiet` omits the summary of the code snapshot.
        """
        from msgspec.structs import replace

        from ffd.client._client import Submission, with_snapshot

        config = session.config
        is_local = config.address.text.startswith("unix:")
        options: dict[str, Any] = {
            "filename": self.source.filename,
            "params": self.params,
            "params_text": self.params_text,
            "project": session.flags.get("project", ""),
            "priority": self.priority,
            "key": self.key,
            "base_dir": os.getcwd() if is_local else "",
            "dry_run": self.dry_run,
            "no_cache": self.no_cache,
            "documents": self.source.documents,
        }
        snapshot = None  # stays None if the workflow turns out to have no code
        if self.code_dir or may_have_code(self.source):
            submission, snapshot = await with_snapshot(
                client, Submission(source=self.source.data, **options), self.code_dir
            )
        if snapshot is None:
            result = await client.submit(self.source.data, **options)
        else:
            report_snapshot(snapshot, is_uploaded=not self.dry_run, is_quiet=is_quiet)
            result = await client.submit_one(submission)
        return replace(result, warnings=await self._all_warnings(client, result, is_local))

    async def _all_warnings(self, client: Client, result: SubmitResult, is_local: bool) -> tuple[str, ...]:
        """Return the daemon's warnings in `result`, followed by warnings about the user's files and Python environment.

        The Python environment is checked only if the daemon is on this machine (`is_local`) and created a workflow.
        """
        warnings = result.warnings
        if result.python_modules:
            from ffd.sdk._code.upload import local_module_warnings

            warnings += local_module_warnings(result.python_modules, self.source.filename)
        if is_local and result.handle:
            warnings += await python_warnings(client, self.source, str(result.workflow))
        if self.source.filename == COMMAND_SOURCE:  # For `-- COMMAND`, name the option instead of the field.
            warnings = tuple(warning.replace("`code.exclude`", "--exclude") for warning in warnings)
        return warnings


def may_have_code(source: Source) -> bool:
    """Search the file's text for a `code` field, without parsing it. False is certain, but True can be wrong."""
    return _CODE_KEY.search(source.data) is not None


def report_snapshot(snapshot: Snapshot, is_uploaded: bool = True, is_quiet: bool = False) -> None:
    """Print a summary of a code snapshot, unless `is_quiet`, and its warnings. `is_uploaded` is False in a dry run."""
    if not is_quiet:
        text = snapshot.describe()
        if is_uploaded and not snapshot.sent_bytes:
            text += "; already uploaded"
        terminal.say(text)
    for warning in snapshot.warnings:
        terminal.say(f"warning: {warning}")


def params_options(command: Any) -> Any:
    """Add the parameter, priority, code and cache options that `ffd run` and `ffd submit` share."""
    for option in (
        CODE,
        click.option("--no-cache", is_flag=True, help="Run all tasks, even those that have a cached result."),
        click.option(
            "--priority",
            type=PRIORITY,
            default=None,
            help="Scheduling priority. Within a project, workflows with a higher priority start first.",
        ),
        click.option(
            "--params-file",
            metavar="FILE",
            multiple=True,
            help="Read parameters from a YAML or JSON file (- for stdin). Later files and -p take precedence.",
        ),
        click.option(
            "-p",
            "--param",
            "pairs",
            multiple=True,
            metavar="NAME=VALUE",
            help="Set a workflow parameter. Can be repeated.",
        ),
    ):
        command = option(command)
    return command


@click.command(cls=OneLineCommand)
@click.argument("files", nargs=-1, required=True, metavar="FILE...")
@params_options
@click.option("--dry-run", is_flag=True, help="Validate the files on the daemon without submitting them.")
@click.option("--wait", is_flag=True, help="Follow the workflows until they finish, like `ffd run`.")
@click.option(
    "--idempotency-key",
    "key",
    default="",
    help="Unique key for this request. Submitting again with the same key does not create another workflow.",
)
@progress_option
@output.object_option
@job_options
@pass_session
def submit(
    session: Session,
    /,
    files: tuple[str, ...],
    pairs: tuple[str, ...],
    params_file: tuple[str, ...],
    priority: int | None,
    no_cache: bool,
    dry_run: bool,
    wait: bool,
    key: str,
    progress: str,
    form: str,
    code_dir: str = "",
    **options: Any,
) -> int:
    """Submit a command or workflows without waiting.

    This prints the handle of each new workflow, such as train.3. It requires a running daemon. Pass - as FILE to read
    from stdin. A command after `--` needs no workflow file:

    \b
      ffd submit --nodes 4 --gpus 8 --launcher torchrun --checkpoint out -- train.py
    """
    workflow = None
    # For `ffd submit -- COMMAND`, `job` is the parsed command with its options, and `workflow` is the file generated
    # from it. Otherwise, both are None.
    if job := parse_job(files, options, code_dir, bool(pairs or params_file)):
        from ffd._cli.running.one_line.gpu_note import note_unused_gpus
        from ffd._cli.running.one_line.results import print_next_steps, print_results
        from ffd._cli.running.one_line.workflow import build_workflow, find_destination

        workflow = build_workflow(job, find_destination(session))
        if job.print:  # --print shows the generated file instead of submitting it.
            output.write(workflow.source.data.decode())
            return exit_codes.OK
    elif key and len(files) > 1:
        raise click.UsageError("--idempotency-key can only be used with a single FILE")
    typed, texts = collect_params(pairs, params_file)  # The daemon converts `texts` to the declared types.
    if workflow:
        sources = [workflow.source]
    else:
        sources = [read_source(path, code_dir) for path in files]
    requests = [WorkflowSubmission(each, typed, texts, priority, key, dry_run, no_cache, code_dir) for each in sources]

    async def work(client: Client) -> int:
        """Submit the workflows, follow them if --wait was given, and return the exit code."""
        results, code = await _send_all(client, session, requests, form)
        # `job` and `workflow` are set only for `ffd submit -- COMMAND`, which submits a single workflow.
        if job and results and progress != "quiet":
            await note_unused_gpus(client, job)
        follow_code = exit_codes.OK
        if wait and not dry_run:
            follow_code = await _follow_all(client, session, results, progress)
        was_submitted = bool(results and results[0].handle)  # A dry run has no handle.
        prints_text = progress not in ("json", "quiet")
        if workflow and was_submitted and prints_text:
            if wait and follow_code != exit_codes.INTERRUPTED:
                await print_results(client, workflow, str(results[0].workflow), results[0].handle)
            else:
                print_next_steps(workflow, results[0].handle)
        return code or follow_code

    return session.call(work)


async def _send_all(
    client: Client, session: Session, requests: list[WorkflowSubmission], form: str
) -> tuple[list[SubmitResult], int]:
    """Submit every workflow, even if some are rejected, and print each result in the output format `form`.

    Return the results of the accepted submissions and the exit code of the first error, or 0.
    """
    results = []
    code = exit_codes.OK
    for request in requests:
        try:
            result = await request.send(client, session)
        except Refusal as refusal:
            filename = request.source.filename if len(requests) > 1 else ""
            error_code = report_rejection(refusal, request.source, filename)  # print every error, not only the first
            code = code or error_code
        else:
            _print_result(result, request, form)
            results.append(result)
    return results, code


def _print_result(result: SubmitResult, request: WorkflowSubmission, form: str) -> None:
    """Print a submission's warnings to stderr, and its result in the output format `form`."""
    for warning in result.warnings:
        terminal.say(f"warning: {warning}")
    if request.dry_run and form == "text":
        terminal.say(f"{request.source.filename} is valid; nothing was submitted")
        return
    # There is no handle in a dry run, or if a repeated idempotency key refers to a deleted workflow.
    prints_only_handle = form in ("text", "name")
    if result.handle or not prints_only_handle:
        output.emit_object(result, form, lambda: terminal.cell(result.handle) + "\n", result.handle)
    if result.url and form == "text":
        terminal.say(result.url)


async def _follow_all(client: Client, session: Session, results: list[SubmitResult], mode: str) -> int:
    """Follow the workflows in order. Return the exit code of the first unsuccessful workflow, or 0.

    `mode` is the value of --progress. If the user stops following, skip the rest and return `exit_codes.INTERRUPTED`.
    """
    from ffd._cli.running import progress
    from ffd._cli.running.interrupts import Interrupts

    code = exit_codes.OK
    for result in results:
        follower = progress.Follower(result.workflow, result.handle, progress.make_view(mode))
        interrupts = Interrupts(session.may_ask())
        page = await follower.follow(client, interrupts)
        if page is None:
            terminal.say(f"{result.handle} continues in the background; to wait for it, run: ffd wait {result.handle}")
            return exit_codes.INTERRUPTED
        code = code or exit_codes.BY_STATE[page.state]
    return code
