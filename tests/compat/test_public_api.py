"""The public API (docs/reference/stability.md) changes only on purpose, and the docs describe it."""

import ast
import importlib
import inspect
import os
import re
import tomllib
from pathlib import Path

import ffd

ROOT = Path(__file__).parents[2]
SNAPSHOT = Path(__file__).parent / "golden" / "public_api.txt"
PUBLIC = (
    "ffd",
    "ffd.aio",
    "ffd.client",
    "ffd.errors",
    "ffd.plugins.event_sink",
    "ffd.plugins.ports",
    "ffd.plugins.replica_access",
    "ffd.testing.conformance",
    "ffd.testing.conformance.logs",
    "ffd.testing.conformance.runtime",
    "ffd.testing.conformance.sink",
    "ffd.testing.conformance.store",
)
DATA_TYPES = (
    *(f"ffd.protocol.{path.stem}" for path in sorted((ROOT / "ffd/protocol").glob("*shapes.py"))),
    *(f"ffd.core.{name}" for name in ("model", "spec", "commands", "effects", "reports", "events", "pages")),
    "ffd.core.overview_pages",
)


def public_names(module_name):
    return sorted(importlib.import_module(module_name).__all__)


def describe(name, value):
    """Yield one line for a public name, and one for each public member if it is a class."""
    if inspect.isfunction(value):
        signature = inspect.signature(value)
        parameters = [each.replace(annotation=each.empty) for each in signature.parameters.values()]
        text = str(signature.replace(parameters=parameters, return_annotation=signature.empty))
        yield name + re.sub(r"<[^>]*>", "...", text) + " async" * inspect.iscoroutinefunction(value)
        return
    fields = getattr(value, "__struct_fields__", None) or getattr(value, "_fields", ())
    yield f"{name}({', '.join(fields)})" if fields else name
    if inspect.isclass(value):
        bases = [base for base in value.__mro__ if base.__module__.startswith("ffd")]
        for member in sorted({member for base in bases for member in vars(base)} - set(fields)):
            target = getattr(value, member, None)
            is_constructor = member == "__init__" and getattr(target, "__module__", "").startswith("ffd")
            if is_constructor or not member.startswith("_"):
                yield from describe(f"{name}.{member}", target)


def test_public_names_and_signatures_match_the_snapshot():
    """After a compatible addition, update the snapshot with FFD_GOLDEN=write."""
    lines = []
    for module in [importlib.import_module(name) for name in PUBLIC]:
        for name in public_names(module.__name__):
            lines += describe(f"{module.__name__}.{name}", getattr(module, name))
    for module_name in DATA_TYPES:
        module = importlib.import_module(module_name)
        lines += [f"{module_name}.{name}" for name in public_names(module_name) if hasattr(module, name)]
    if os.environ.get("FFD_GOLDEN") == "write":
        SNAPSHOT.write_text("\n".join(lines) + "\n")
    assert lines == SNAPSHOT.read_text().splitlines()


def test_examples_in_the_docs_import_only_public_names():
    allowed = {f"{module}.{name}" for module in (*PUBLIC, *DATA_TYPES) for name in public_names(module)}
    imported = set()
    for page in (ROOT / "README.md", *(ROOT / "docs").rglob("*.md")):
        for line in re.findall(r"^ *((?:from|import) ffd\b.*)", page.read_text(), re.MULTILINE):
            node = ast.parse(line).body[0]
            prefix = f"{node.module}." if isinstance(node, ast.ImportFrom) else ""
            imported |= {prefix + alias.name for alias in node.names}
    assert "ffd.client.Client" in imported
    assert not imported - allowed - {*PUBLIC, *DATA_TYPES}


def test_the_protocols_in_the_plugin_guide_are_public():
    section = (ROOT / "docs/how-to/plugins.md").read_text().split("## Optional features")[1].split("\n## ")[0]
    names = re.findall(r"`(?:(\w+)\.)?(\w+)`", " ".join(re.findall(r"^\| (`[^|]*)", section, re.MULTILINE)))
    assert ("replica_access", "SupportsExec") in names
    assert not [name for module, name in names if name not in public_names(f"ffd.plugins.{module or 'ports'}")]


def test_the_changelog_starts_with_the_current_version():
    assert re.findall(r"^## (.*)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)[0] == ffd.__version__


def test_every_module_listed_for_compilation_exists():
    """The build ignores a path that matches nothing, which would silently leave a hot module uncompiled."""
    build = tomllib.loads((ROOT / "pyproject.toml").read_text())["tool"]["hatch"]["build"]
    paths = build["targets"]["wheel"]["hooks"]["mypyc"]["include"]
    assert len(paths) == len(set(paths)) >= 40
    assert not [path for path in paths if not (ROOT / path.lstrip("/")).is_file()]
