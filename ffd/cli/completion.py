"""Complete the names of runs and files in a shell. Every Tab imports this module, so slow imports are in functions."""

import io
import os
from contextlib import redirect_stderr
from typing import TYPE_CHECKING

import click
from click.shell_completion import CompletionItem

from ffd.cli.session import Session
from ffd.errors import FfdError
from ffd.plugins.store.sqlite.run_names import read_run_names
from ffd.portable.local_daemon import has_state, is_listening

if TYPE_CHECKING:
    from ffd.client.client import Client
    from ffd.core.pages import WorkflowPage
    from ffd.portable.contexts import Config

RUNS_COUNT = 200
TIMEOUT_S = 3.0

Runs = list[tuple[str, str]]  # a reference and its description


class _TextOrFile(click.types.StringParamType):
    """Free text, for which the shell offers file names."""

    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        return [CompletionItem(incomplete, type="file")]


def offer_files(command: click.Command) -> None:
    """Let the shell complete file names wherever `command` takes free text. click's scripts turn that default off."""
    for param in command.params:
        if param.type is click.STRING:
            param.type = _TextOrFile()
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            offer_files(subcommand)


def complete_run(ctx: click.Context, incomplete: str) -> list[CompletionItem]:
    """Return the handles of the latest runs that start with `incomplete`. After `train.`, look only at runs of `train`.

    After `train@`, offer `latest`, `succeeded` and the tags of those runs.

    Errors and notices are dropped, because they would appear in the middle of the line that the user is typing.
    """
    session = ctx.ensure_object(Session)
    if state_dir := ctx.params.get("state"):  # The shell has not expanded the line yet.
        session.flags["state"] = os.path.expandvars(os.path.expanduser(state_dir))
    name = incomplete.rpartition(".")[0]
    try:
        with redirect_stderr(io.StringIO()):
            if "@" in incomplete:
                runs = _selectors(session, incomplete.partition("@")[0])
            elif (saved := _read_database(session.config, name)) is not None:
                runs = saved
            else:
                runs = [(page.handle, page.state) for page in _ask_api(session, name)]
    except FfdError, OSError, UnicodeError:
        return []
    return [CompletionItem(handle, help=state) for handle, state in runs if handle.startswith(incomplete)]


def _selectors(session: Session, name: str) -> Runs:
    pages = _ask_api(session, name) if name else []
    tags = [(f"{name}@{tag}", page.handle) for page in pages for tag in page.tags]
    return [*tags, (f"{name}@latest", "your newest run"), (f"{name}@succeeded", "the newest successful run")]


def _read_database(config: Config, name: str) -> Runs | None:
    """Read the runs from the saved state while no daemon is running. Return None if the API must answer."""
    has_several_projects = config.project.text.endswith(("/", "*"))
    if has_several_projects or config.chosen or is_listening(config.address.text):
        return None
    if not has_state(config):
        return []
    return read_run_names(config.state.text, config.project.text, name, RUNS_COUNT)


def _ask_api(session: Session, name: str) -> list[WorkflowPage]:
    import anyio

    async def latest_runs(client: Client) -> list[WorkflowPage]:
        with anyio.fail_after(TIMEOUT_S):
            return await client.list(project=session.config.project.text, name=name, limit=RUNS_COUNT)

    return session.read(latest_runs)
