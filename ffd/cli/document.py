"""Verbs about documents alone: lint, explain, graph, schema. They need no daemon; `explain` asks one when it is there.

Never here: the rules of documents (`core.document`), reading files (`source`).
"""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any
from urllib.parse import quote

import click

from ffd import __version__
from ffd.cli import embedded, exit_codes, output
from ffd.cli.session import Session, Verb, pass_session
from ffd.cli.source import Source, parse_params, read_source, rendered, say_faults
from ffd.core.text import counted
from ffd.errors import FfdError
from ffd.view import terminal
from ffd.view.document import readable, to_yaml

if TYPE_CHECKING:
    from ffd.core.document import Compiled, Fault, Summary
    from ffd.core.pages import NodePage
    from ffd.core.spec import Spec

SARIF_SCHEMA = "https://json.schemastore.org/sarif-2.1.0.json"
FILES = click.argument("files", nargs=-1, required=True, metavar="FILE...")


def _compile(source: Source, params: dict[str, str] | None = None) -> Compiled:
    from ffd.core.document import Given
    from ffd.source import compile_source

    return compile_source(source.data, source.filename, given=Given(texts=params or {}), documents=source.documents)


@click.command()
@FILES
@click.option("-o", "--output", "form", type=click.Choice(("text", "json", "sarif")), default="text", show_default=True)
def lint(files: tuple[str, ...], form: str) -> int:
    """Check workflow files and show every mistake with its line. Exit code 3 if there is one. FILE - reads stdin."""
    results = [(source, _compile(source)) for source in map(read_source, files)]
    if form == "text":
        for source, compiled in results:
            _lint_text(source, compiled)
    elif form == "json":
        data = [_entry(source, fault, level) for source, fault, level in _all(results)]
        output.write(output.encode(data, indent=2) + "\n")
    else:
        output.write(output.encode(sarif(results), indent=2) + "\n")
    return exit_codes.INVALID if any(compiled.faults for _, compiled in results) else exit_codes.OK


def _lint_text(source: Source, compiled: Compiled) -> None:
    """Faults are what was asked for, so they are data; the verdict is talk."""
    for text in rendered(source, compiled.faults):
        output.write(terminal.accented(text, sys.stdout) + "\n")
    for text in rendered(source, compiled.warnings):
        output.write(terminal.accented(f"warning: {text}", sys.stdout) + "\n")
    verdict = counted(len(compiled.faults), "fault") if compiled.faults else "valid"
    terminal.say(f"{source.filename}: {verdict}")


def _all(results: list[tuple[Source, Compiled]]) -> list[tuple[Source, Fault, str]]:
    found = []
    for source, compiled in results:
        found += [(source, fault, "error") for fault in compiled.faults]
        found += [(source, fault, "warning") for fault in compiled.warnings]
    return found


def _entry(source: Source, fault: Fault, level: str) -> dict[str, Any]:
    return {"file": "", "level": level, **output.plain(fault)} | {"file": fault.file or source.filename}


def sarif(results: list[tuple[Source, Compiled]]) -> dict[str, Any]:
    """SARIF 2.1.0, as code-scanning services read it."""
    found = [
        {
            "ruleId": fault.code,
            "level": level,
            "message": {"text": f"{fault.message}. {fault.hint}" if fault.hint else fault.message},
            "locations": [
                {
                    "physicalLocation": {
                        "artifactLocation": {"uri": quote(fault.file or source.filename)},
                        "region": {"startLine": max(fault.line, 1), "startColumn": max(fault.column, 1)},
                    },
                    "logicalLocations": [{"fullyQualifiedName": fault.path}],
                }
            ],
        }
        for source, fault, level in _all(results)
    ]
    rules = [{"id": code} for code in sorted({str(result["ruleId"]) for result in found})]
    driver = {"name": "ffd lint", "version": __version__, "rules": rules}
    return {"$schema": SARIF_SCHEMA, "version": "2.1.0", "runs": [{"tool": {"driver": driver}, "results": found}]}


@click.command()
def schema() -> None:
    """Print the JSON Schema of workflow files, for editors: # yaml-language-server: $schema=FILE."""
    from ffd.core.document import json_schema

    output.write(output.encode(json_schema(), indent=2) + "\n")


@click.command()
@click.argument("file")
def graph(file: str) -> int:
    """Draw the tasks of a workflow file and what they need. FILE - reads stdin."""
    from ffd.core.document import render_graph

    spec = _spec(read_source(file))
    if spec is None:
        return exit_codes.INVALID
    ascii_only = (sys.stdout.encoding or "").lower().replace("-", "") != "utf8"
    output.write(terminal.sanitise(render_graph(spec, ascii_only=ascii_only)).rstrip("\n") + "\n")
    return exit_codes.OK


@click.command(cls=Verb)
@click.argument("file")
@click.option("-p", "--param", "pairs", multiple=True, metavar="NAME=VALUE", help="Set a parameter; repeatable.")
@click.option("-o", "--output", "form", type=click.Choice(("text", "json", "yaml")), default="text", show_default=True)
@pass_session
def explain(session: Session, file: str, pairs: tuple[str, ...], form: str) -> int:
    """Show a workflow file with all defaults filled in, and what it needs; with a daemon, also whether it fits there.

    What is at its default is left out, but for -o json and yaml. FILE - is stdin.
    """
    import msgspec

    from ffd.cli import fit_check
    from ffd.core.document import summary

    spec = _spec(read_source(file), parse_params(pairs))
    if spec is None:
        return exit_codes.INVALID
    figures, verdict = summary(spec), fit_check.verdict(spec, _nodes(session))
    if form == "text":
        lines = [*_figures(figures), f"fits: {verdict}"]
        output.write(to_yaml(readable(msgspec.to_builtins(spec))))
        output.write("\n" + "".join(f"{terminal.cell(line)}\n" for line in lines))
        return exit_codes.OK
    parts = {"document": readable(output.plain(spec)), "summary": output.plain(figures), "fits": verdict}
    output.write(output.encode(parts, indent=2) + "\n" if form == "json" else to_yaml(parts))
    return exit_codes.OK


def _figures(figures: Summary) -> list[str]:
    """What a document asks for, in words."""
    least = "" if figures.is_exact else "at least "
    finally_tasks = f" and {figures.finally_count} finally" if figures.finally_count else ""
    lines = [
        f"tasks: {figures.tasks_count}{finally_tasks}",
        f"edges: {figures.edges_count}, at most {counted(figures.depth_count, 'task')} deep",
        f"items: {least}{figures.items_count}",
        f"GPUs, if all ran at once: {least}{figures.gpus_count}",
    ]
    if figures.largest_gang_replicas_count > 1 or figures.largest_gang_gpus_count:
        replicas = counted(figures.largest_gang_replicas_count, "replica")
        gpus = counted(figures.largest_gang_gpus_count, "GPU")
        lines.append(f"largest gang: {figures.largest_gang_task}, {replicas}, {gpus}")
    return lines


def _spec(source: Source, params: dict[str, str] | None = None) -> Spec | None:
    """The document's Spec, or None with its faults told. Without a param that it requires some of it may be missing."""
    compiled = _compile(source, params)
    say_faults(source, compiled.faults)
    if compiled.spec is not None and compiled.by_params:
        lacking = [param.name for param in compiled.spec.params if param.required and param.name not in (params or {})]
        if lacking:
            terminal.say(f"not shown: fields that depend on {', '.join(lacking)}")
    return compiled.spec


def _nodes(session: Session) -> list[NodePage] | None:
    """The nodes of the daemon, or None when there is none to ask."""
    if not embedded.is_listening(session.config.address.text):
        return None
    try:
        return session.call(lambda client: client.nodes())
    except FfdError as error:
        terminal.say(f"warning: {error.message}")
        return None
