"""The entry point: which verbs there are, and how their errors end. Verbs are imported when they are called.

Keep this module light: it is what `ffd --help` costs.
"""

from __future__ import annotations

import importlib
import io
import os
import sys
from types import TracebackType
from typing import Any, NamedTuple, NoReturn

import click

from ffd import __version__
from ffd.cli import exit_codes
from ffd.cli.session import Session, shared_options
from ffd.core.text import did_you_mean
from ffd.errors import FfdError, only_error
from ffd.view import terminal


class Place(NamedTuple):
    """Where a verb lives and what the list of verbs says of it."""

    section: str
    target: str  # module:command
    text: str


DAILY, DOCUMENTS, CLUSTER, SETUP = "Workflows", "Workflow files", "Cluster and daemon", "Setup"

VERBS: dict[str, Place] = {
    "run": Place(DAILY, "run:run", "Run a workflow and watch it until it ends."),
    "submit": Place(DAILY, "submit:submit", "Submit workflows and return at once."),
    "ls": Place(DAILY, "show:ls", "List workflows, newest first."),
    "get": Place(DAILY, "show:get", "Show one workflow, task or item in a line."),
    "describe": Place(DAILY, "describe:describe", "Show everything about a workflow, task or item."),
    "items": Place(DAILY, "items:items", "List the items of a sweep: values, state, outputs."),
    "why": Place(DAILY, "why:why", "Say why something is waiting, or why it failed."),
    "logs": Place(DAILY, "logs:logs", "Print what tasks wrote, and follow it."),
    "watch": Place(DAILY, "events:watch", "Print events as they happen."),
    "events": Place(DAILY, "events:events", "Print past events, or export them."),
    "tui": Place(DAILY, "tui:tui", "Open the dashboard: everything live, with keys to act."),
    "wait": Place(DAILY, "control:wait", "Wait until workflows have ended."),
    "cancel": Place(DAILY, "control:cancel", "Cancel workflows."),
    "suspend": Place(DAILY, "control:suspend", "Stop starting new tasks; running tasks continue."),
    "resume": Place(DAILY, "control:resume", "Continue a suspended workflow."),
    "approve": Place(DAILY, "control:approve", "Let a task start that waits for a person, or reject it."),
    "retry": Place(DAILY, "retry:retry", "Run again only what did not succeed."),
    "set": Place(DAILY, "control:set_", "Change a running workflow, e.g. priority=700."),
    "lint": Place(DOCUMENTS, "document:lint", "Check workflow files and show every mistake."),
    "explain": Place(DOCUMENTS, "document:explain", "Show a workflow file in full, and what it needs."),
    "graph": Place(DOCUMENTS, "document:graph", "Draw the tasks of a workflow file."),
    "schema": Place(DOCUMENTS, "document:schema", "Print the JSON Schema of workflow files."),
    "nodes": Place(CLUSTER, "cluster:nodes", "List nodes; cordon and drain them."),
    "gpus": Place(CLUSTER, "cluster:gpus", "List GPUs by model: in use, free, what fits."),
    "queue": Place(CLUSTER, "cluster:queue", "List what is waiting, in starting order."),
    "demo": Place(CLUSTER, "demo:demo", "Try ffd on a busy simulated cluster."),
    "simulate": Place(CLUSTER, "simulate:simulate", "Simulate a workload to plan capacity and policy."),
    "tenant": Place(CLUSTER, "tenants:tenant", "List and change tenants."),
    "quota": Place(CLUSTER, "tenants:quota", "List and change quotas."),
    "share": Place(CLUSTER, "tenants:share", "List fair shares and change their weights."),
    "daemon": Place(CLUSTER, "daemon:daemon", "Run, inspect and stop the daemon."),
    "store": Place(CLUSTER, "store:store", "Copy the saved state to another store."),
    "fsck": Place(CLUSTER, "fsck:fsck", "Check the saved state while no daemon is running."),
    "whoami": Place(SETUP, "about:whoami", "Show your user and permissions."),
    "doctor": Place(SETUP, "doctor:doctor", "Check this machine and suggest fixes."),
    "sdk": Place(SETUP, "sdk:sdk", "Copy the Python SDK next to a program."),
    "ctx": Place(SETUP, "config:ctx", "Name daemons and switch between them."),
    "config": Place(SETUP, "config:config", "Show the configuration and where it comes from."),
    "completion": Place(SETUP, "about:completion", "Print a shell completion script."),
    "version": Place(SETUP, "about:version", "Print the version."),
}

# What other tools call it.
ELSEWHERE = {
    "list": "ls", "ps": "ls", "show": "describe", "info": "describe", "tail": "logs",
    "status": "get, or daemon status", "start": "run, or daemon run", "stop": "cancel, or daemon stop",
    "apply": "submit", "create": "submit", "kill": "cancel", "delete": "cancel", "rm": "cancel",
    "pause": "suspend", "hold": "suspend", "unpause": "resume", "continue": "resume", "release": "resume",
    "top": "tui", "dashboard": "tui", "ui": "tui",
    "rerun": "retry", "restart": "retry", "validate": "lint", "check": "lint",
}  # fmt: skip


EPILOG = {
    "REF, in the commands": "A workflow: train.3, or train for the newest one, @latest, its ID, or the beginning of "
    "its name. A task: train/eval. An item: 'train/eval[2]'.",
    "Exit codes": "0 ok, 1 workflow failed, 2 usage, 3 invalid workflow file, 4 forbidden, 5 no daemon, 6 not found, "
    "7 refused, 8 timed out, 9 cancelled, 130 interrupted.",
}


class Verbs(click.Group):
    """A group whose verbs are imported on first use. The list of verbs needs no import at all."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(VERBS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        place = VERBS.get(cmd_name)
        if place is None:
            return None
        module, _, name = place.target.partition(":")
        command: click.Command = getattr(importlib.import_module(f"ffd.cli.{module}"), name)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        name = args[0]
        if name not in VERBS and not name.startswith("-") and not ctx.resilient_parsing:
            hint = f"did you mean {ELSEWHERE[name]}?" if name in ELSEWHERE else did_you_mean(name, VERBS)
            ctx.fail(f'unknown command "{name}"' + (f"; {hint}" if hint else ""))
        return super().resolve_command(ctx, args)

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for title, text in EPILOG.items():
            with formatter.section(title):
                formatter.write_text(text)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        for section in dict.fromkeys(place.section for place in VERBS.values()):
            with formatter.section(section):
                formatter.write_dl([(name, place.text) for name, place in VERBS.items() if place.section == section])

    def invoke(self, ctx: click.Context) -> Any:
        """As click's, but a reader that left is no error (click would make it exit code 1)."""
        try:
            return super().invoke(ctx)
        except BrokenPipeError:
            return _reader_left()

    def __call__(self, *arguments: Any, **more: Any) -> NoReturn:
        """As the process `ffd`: what nobody foresaw is told too, and no text is too odd for the terminal's encoding."""
        sys.excepthook = _bug
        for stream in (sys.stdout, sys.stderr):
            if isinstance(stream, io.TextIOWrapper):
                stream.reconfigure(errors="backslashreplace")
        self.main(*arguments, **more)

    def main(self, *arguments: Any, **more: Any) -> NoReturn:
        """Run, and leave with an exit code of `exits`. Errors of ours are one line and a hint on stderr."""
        more["standalone_mode"] = False
        more["prog_name"] = "ffd"
        try:
            code = self._run(*arguments, **more)
            sys.stdout.flush()
        except BrokenPipeError:
            code = _reader_left()
        sys.exit(code)

    def _run(self, *arguments: Any, **more: Any) -> int:
        try:
            result = super().main(*arguments, **more)
        except click.exceptions.NoArgsIsHelpError as error:
            terminal.say(error.format_message())
            return exit_codes.USAGE
        except click.ClickException as error:
            return _usage(error)
        except (click.Abort, KeyboardInterrupt):
            return exit_codes.INTERRUPTED
        except FfdError as error:
            return _said(error)
        except BaseExceptionGroup as group:
            cause = only_error(group)
            if isinstance(cause, FfdError):
                return _said(cause)
            if isinstance(cause, KeyboardInterrupt):
                return exit_codes.INTERRUPTED
            raise cause from None
        except BrokenPipeError:
            raise
        except UnicodeEncodeError as error:  # an argument, or the name of a file or directory, with other bytes
            text = error.object[:200].encode(errors="backslashreplace").decode()
            terminal.say(f"error: {text} is not valid UTF-8")
            return exit_codes.USAGE
        except OSError as error:  # a full disk behind stdout, a directory that may not be written
            terminal.say(f"error: {error}")
            return exit_codes.REFUSED
        return result if isinstance(result, int) else exit_codes.OK


def _usage(error: click.ClickException) -> int:
    """A wrong call. click's own message, sanitised: it quotes what was typed."""
    context = getattr(error, "ctx", None)
    if context is not None:
        terminal.say(context.get_usage())
    terminal.say(f"error: {error.format_message()}")
    if context is not None and not context.resilient_parsing:
        terminal.say(f"hint: {context.command_path} --help")
    return exit_codes.USAGE


def _said(error: FfdError) -> int:
    for line in exit_codes.lines_of(error):
        terminal.say(line)
    return exit_codes.code_of(error)


def _reader_left() -> int:
    """Whoever read our stdout has seen enough, as in `ffd logs | head`. Not an error."""
    nowhere = os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, sys.stdout.fileno())
    os.close(nowhere)
    return exit_codes.OK


@click.command("ffd", cls=Verbs, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100})
@click.version_option(__version__, message="ffd %(version)s")
@click.pass_context
def main(ctx: click.Context) -> None:
    """Run workflows of tasks, on this machine or on a cluster.

    \b
      ffd run train.yaml    run a workflow and watch it
      ffd logs train        read what it printed
      ffd why train         see why it is waiting, or why it failed
      ffd retry train       run again only what did not succeed
    """
    ctx.ensure_object(Session)


main.params.extend(shared_options())


def _bug(kind: type[BaseException], error: BaseException, trace: TracebackType | None) -> None:
    """Last resort for an error that nobody foresaw: our bug, said in one line; the trace with FFD_DEBUG=1."""
    if os.environ.get("FFD_DEBUG"):
        sys.__excepthook__(kind, error, trace)
    terminal.say(f"error: a bug in ffd: {kind.__name__}: {error}")
    terminal.say("hint: FFD_DEBUG=1 shows the trace; please report it")


if __name__ == "__main__":
    main()
