"""The `ffd code` commands, which preview a workflow file's code snapshot and restore a workflow's snapshot."""

import asyncio
import errno
import os
import shlex
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from ffd.cli import exit_codes, output, refs
from ffd.cli.running.restored_files import list_added_files, list_restored_files, write_new, write_workflow_files
from ffd.cli.running.submit import CODE
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.cli.source import Source, read_source, report_rejection
from ffd.core.text import counted
from ffd.display import terminal
from ffd.errors import Refusal

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import WorkflowPage
    from ffd.protocol.shapes import CodeRequest, RunSource
    from ffd.sdk.blob_store.client import BlobClient

FAULTS_COUNT = 20
LOCKS = ".ffd/locks"  # left out of snapshots, so the restored directory has the same digest as the original


@click.group()
def code() -> None:
    """Preview and restore code snapshots.

    A workflow file with `code: .` sends its directory along, and each task starts in a copy of it.
    """


@code.command("ls")
@click.argument("file")
@CODE
@click.option("-o", "--output", "form", type=click.Choice(("text", "json")), default="text", help="Output format.")
def ls(file: str, code_dir: str, form: str) -> int:
    """List the files that submitting FILE would send.

    The list also shows which files are left out, and why. This command needs no daemon.
    """
    from msgspec.structs import asdict

    from ffd.sdk.snapshots.archive import EXPANDED_BYTES
    from ffd.sdk.snapshots.tree import DEFAULT_BYTES, size_text
    from ffd.sdk.snapshots.upload import select_tree, tree_warnings

    source = read_source(file, code_dir)
    try:
        request = code_field(source)
    except Refusal as refusal:
        return report_rejection(refusal, source)
    if not request.path and not code_dir:
        raise Refusal(f"{source.filename} sends no code", hint="add `code: .` to the workflow file, or use --code DIR")
    tree = select_tree(asdict(request), source.filename, code_dir)
    files, left_out = sorted(tree.files.items()), sorted(tree.left_out.items())
    if form == "json":
        listing: dict[str, Any] = {"directory": tree.root, "commit": tree.commit}
        listing["files"] = [{"path": _printable(path), "size_bytes": size} for path, size in files]
        listing["left_out"] = [{"path": _printable(path), "reason": _printable(why)} for path, why in left_out]
        output.write(output.encode(listing, indent=2) + "\n")
    else:
        lines = [f"{size_text(size):>10}  {path}" for path, size in files]
        lines += [f"{'left out':>10}  {path}  ({reason})" for path, reason in left_out]
        output.write("".join(terminal.cell(_printable(line)) + "\n" for line in lines))
    size_bytes = sum(tree.files.values())
    terminal.say(f"{counted(len(files), 'file')}, {size_text(size_bytes)} in {tree.root}")
    for warning in tree_warnings(tree):
        terminal.say(f"warning: {warning}")
    if size_bytes > DEFAULT_BYTES:
        terminal.say(f"warning: a daemon accepts {size_text(DEFAULT_BYTES)} unless its limits.code_bytes is raised")
    tree.check(EXPANDED_BYTES)
    return exit_codes.OK


def _printable(path: str) -> str:
    return os.fsencode(path).decode(errors="backslashreplace")


def code_field(source: Source, params: dict[str, Any] | None = None) -> CodeRequest:
    """Read a workflow file's `code` even if the rest is invalid, and find the checkpoint directories for `params`.

    Raise `DocumentRefusal` if the field or the file's syntax is invalid.
    """
    from ffd.compiler.code import code_of
    from ffd.compiler.diagnostics import Diagnostics
    from ffd.compiler.source import parse_source
    from ffd.core.spec import Code
    from ffd.protocol.problem import DocumentRefusal
    from ffd.protocol.shapes import CodeRequest
    from ffd.sdk.snapshots.archive import EXPANDED_BYTES

    parsed = parse_source(source.data, source.filename)
    faults = Diagnostics(parsed.locate, FAULTS_COUNT)
    field = code_of(parsed.mapping, faults)
    if parsed.faults or len(faults):
        raise DocumentRefusal(parsed.faults or faults.sorted(), source.filename)
    if field is None:
        field = Code("")
    checkpoints = _checkpoints(source, params or {})
    return CodeRequest(field.path, field.exclude, field.include, EXPANDED_BYTES, checkpoints=checkpoints)


def _checkpoints(source: Source, params: dict[str, Any]) -> tuple[str, ...]:
    from ffd.compiler.source import compile_source
    from ffd.core.workflow.files.written_paths import snapshot_checkpoints

    spec = compile_source(source.data, source.filename, documents=source.documents).spec
    if spec is None:
        return ()
    defaults = {param.name: param.default for param in spec.params if param.default is not None}
    return snapshot_checkpoints(spec, defaults | params)


@code.command("get", cls=ClientCommand)
@click.argument("target", type=refs.TARGET, metavar="REF[/TASK#N]")
@click.argument("directory", metavar="DIR")
@pass_session
def get(session: Session, target: refs.Target, directory: str) -> None:
    """Restore a run's code into DIR.

    This includes the workflow files and the Python lock files. DIR must be new or empty. With TASK#N, you get the
    code that attempt N of that task ran, which `ffd restart --with` may have replaced since.

    If the run has no code snapshot, nothing is written, and the exit code is 6. `ffd describe REF --source` prints the
    workflow files of such a run.
    """
    from ffd.sdk.snapshots.archive import Archive

    if target.task and not target.attempt:
        hint = f"a snapshot belongs to the whole run; use {target.workflow}, or add #N for one attempt's code"
        raise click.BadParameter(hint, param_hint="REF")
    if os.path.lexists(directory) and (not os.path.isdir(directory) or os.listdir(directory)):
        raise Refusal(f"{directory} already exists and is not empty", code="conflict", hint="name a new directory")

    run = session.read(lambda client: _fetch(client, target))
    with _filling(directory) as partial, Archive(run.snapshot) as archive:
        paths = archive.extract(partial)
        files = write_workflow_files(partial, archive.documents(), run.source)
        list_added_files(partial, files, paths, is_python=bool(run.source and run.source.is_python))
        list_restored_files(partial, paths)
        locks = {task: write_new(partial, f"{LOCKS}/{task}.txt", content) for task, content in run.locks.items()}

    handle = run.page.handle
    lines = [f"restored {counted(len(paths), 'file')} of {handle} to {directory}"]
    if files.path:
        lines.append(f"the workflow file is {os.path.join(directory, files.path)}")
    lines += [f"the lock file of {task} is {os.path.join(directory, path)}" for task, path in locks.items()]
    for path in files.left_out:
        lines.append(f"warning: the sub-workflow {path} is not in place; `ffd describe {handle} --source` prints it")
    if files.path and run.can_repeat:
        command = _repeat_command(run, directory, files.path, session.program())
        lines.append(f"to start your edits with the parameters of {handle}: {command}")
    for line in lines:
        terminal.say(terminal.cell(line))


class _RunFiles(NamedTuple):
    """What the daemon has of a run. `source` is None for an older run, and for the code of one attempt."""

    page: WorkflowPage
    snapshot: bytes
    source: RunSource | None
    locks: dict[str, bytes]
    can_repeat: bool


async def _fetch(client: Client, target: refs.Target) -> _RunFiles:
    from ffd.client.code_client import blob_client

    page = await client.get(target.workflow)
    digest = page.code
    source = None
    can_repeat = not target.attempt
    if target.attempt:
        item = await refs.find_item(client, target._replace(item=max(target.item, 0)))
        digests = {each.attempt: each.code for each in item.attempts}
        if target.attempt not in digests:
            raise Refusal(f"{page.handle}/{target.task} has no attempt {target.attempt}", code="not_found")
        digest = digests[target.attempt]
    else:
        try:
            source = await client.source(str(page.id))
        except Refusal as refusal:  # The run is from before 0.10.0.
            if refusal.code != "conflict":
                raise
    if not digest:  # Scripts take success to mean that DIR has the program, so workflow files alone are not enough.
        hint = "only a run that was submitted with `code` or --code has one"
        if source is not None:
            hint += f"; `ffd describe {page.handle} --source` prints its workflow files"
        raise Refusal(f"{page.handle} has no code snapshot", code="not_found", hint=hint)
    blobs = blob_client(client, page.project)
    snapshot = await asyncio.to_thread(blobs.get, digest)
    return _RunFiles(page, snapshot, source, await _lock_files(client, blobs, str(page.id)), can_repeat)


def _repeat_command(run: _RunFiles, directory: str, workflow_file: str, ffd: str) -> str:
    """Return the command that starts the restored files. A Python workflow is built again from its function."""
    from ffd.sdk.snapshots.upload import find_stored_file

    if run.source and run.source.is_python:
        filename, _, function = run.source.filename.rpartition(":")
        if found := find_stored_file(directory, filename):
            workflow_file = f"{os.path.relpath(found, directory)}:{function}"
    if workflow_file.startswith("-"):
        workflow_file = f"./{workflow_file}"
    options = f"--from {run.page.handle} --code ."
    return f"cd {shlex.quote(directory)} && {ffd} run {shlex.quote(workflow_file)} {options}"


@contextmanager
def _filling(directory: str) -> Iterator[str]:
    """Yield a temporary directory, and move its contents to `directory` if the block succeeds.

    A failure therefore leaves no truncated file, and the command can be repeated.
    """
    try:
        os.makedirs(directory, exist_ok=True)
        with tempfile.TemporaryDirectory(prefix=".partial-", dir=directory) as partial:
            yield partial
            for name in os.listdir(partial):
                os.rename(os.path.join(partial, name), os.path.join(directory, name))
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        hint = "free some space and try again"
        raise Refusal(f"cannot write {directory}: the disk is full", code="storage_full", hint=hint) from None


async def _lock_files(client: Client, blobs: BlobClient, ref: str) -> dict[str, bytes]:
    """Download the lock file of each Python environment of the workflow, by the task that resolved it."""
    from ffd.core.packed_env import python_request
    from ffd.sdk.blob_store.transfer import download, parse_uri

    spec = await client.spec(ref)
    tasks = (*spec["tasks"], *spec.get("finally_tasks", ()))
    resolvers = {task["name"] for task in tasks if python_request(task.get("env", {}))}
    locks = {}
    with tempfile.TemporaryDirectory() as scratch:
        for page in [page async for page in client.all_tasks(ref)] if resolvers else ():
            if page.name in resolvers and "lock" in page.outputs:
                path = Path(scratch, page.name)
                await asyncio.to_thread(download, blobs, parse_uri(page.outputs["lock"]["uri"])[1], str(path))
                locks[page.name] = path.read_bytes()
    return locks
