"""Everything that an earlier release let a program import still works under its old name."""

from __future__ import annotations

import ast
import importlib
import inspect
import re
import subprocess
import sys
from collections import defaultdict
from operator import attrgetter
from pathlib import Path

import pytest
from support.e2e.releases import RELEASES, since
from support.released_names import released

from ffd._compat import OLD_SUBMODULES
from ffd._compat.importer import current_path
from ffd._compat.moved import MOVED, OLD_CALLS, RENAMED
from ffd._config.limits import Limits
from ffd.core import _step

ROOT = Path(__file__).parents[2]
IS_COMPILED = not _step.__file__.endswith(".py")  # compiled functions have no inspectable signature
# The modules whose `__all__` already hid some of their names from star imports in each release.
ALWAYS_HAD_ALL = {"ffd", "ffd.aio", "ffd.core.document", "ffd.core.expr", "ffd.core.space", "ffd.sdk"}
HAD_ALL = {
    "0.1.0-first": ALWAYS_HAD_ALL | {"ffd.api.client"},
    "0.1.0": ALWAYS_HAD_ALL
    | {"ffd.cli.refs", "ffd.client.client", "ffd.protocol.address", "ffd.sdk.runs", "ffd.simulate.trace"},
    "0.2.0": {
        ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        for path in (ROOT / "ffd").rglob("*.py")
        if "\n__all__ = " in path.read_text()
    },
}
HAD_ALL |= dict.fromkeys(since("0.3.0"), HAD_ALL["0.2.0"])


# Every old module path with its current one, including those that only the entry of their package covers.
OLD_PATHS = {
    old: current
    for old in sorted({*MOVED, *(module for release in RELEASES for module, _, _ in released(release))})
    if (current := current_path(old, MOVED)) != old
}


def accepts(target, parameters):
    """Return whether every call that matched `parameters` still binds its arguments to the same names."""
    parameters = [name for name in parameters if name != "self"]
    names = [name.rstrip("=") for name in parameters if not name.startswith("*")]
    positional = names[: next((index for index, name in enumerate(parameters) if name.startswith("*")), None)]
    if fields := getattr(target, "__struct_fields__", None):  # the order of fields is part of the stored format
        required = fields[: len(fields) - len(target.__struct_defaults__)]
        if target is Limits:  # It has always taken only keywords, and a new core limit shifts the daemon's own fields.
            positional = []
        return list(fields[: len(positional)]) == positional and set(required) <= set(names) <= set(fields)
    signature = inspect.signature(target)
    signature = signature.replace(parameters=[p for p in signature.parameters.values() if p.name != "self"])
    try:
        signature.bind(*(name for name in positional if name in parameters), **{
            name: name for name in names[len(positional) :] if name in parameters
        })  # fmt: skip
        bound = signature.bind(*positional, **{name: name for name in names[len(positional) :]})
    except TypeError:
        return False
    return all(name == value for name, value in bound.arguments.items())


def python(*arguments):
    result = subprocess.run([sys.executable, *arguments], cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout


@pytest.mark.parametrize("release", RELEASES)
def test_released_names_and_signatures_still_work(release):
    """The signatures that changed after the first build are covered by test_old_calls.py."""
    broken = []
    for module, name, parameters in released(release):
        try:
            target = attrgetter(name)(importlib.import_module(module))
        except AttributeError:
            broken.append(f"{module}:{name} is missing")
            continue
        adapters = OLD_CALLS.get(module, {})
        adapter = adapters.get(name) or adapters.get(f"{name}.__init__", "")
        if adapter in ("follower", "summary_lines"):  # test_old_calls.py makes their old calls.
            continue
        for old, new in re.findall(r"(\w+)=(\w+)", adapter):
            parameters = parameters and [re.sub(rf"\b{old}\b", new, each) for each in parameters]
        if release != "0.1.0-first" and not IS_COMPILED and parameters is not None and not accepts(target, parameters):
            broken.append(f"{module}:{name} no longer accepts {parameters}")
    assert not broken


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda a, b=0, c=0: None, True),
        (lambda a, b: None, False),
        (lambda a, c=0, b=0: None, False),
        (lambda renamed, b=0: None, False),
        (lambda a, b=0, *, c: None, False),
    ],
)
def test_the_signature_check_detects_breaking_changes(function, expected):
    assert accepts(function, ["a", "b="]) is expected


def test_plain_modules_gain_only_public_api():
    """Start any other new function or class of a plain module with an underscore, or put it in a private module."""
    known = {f"{module}.{name}" for release in RELEASES for module, name, _ in released(release)}
    known |= set(re.findall(r"^[\w.]+", (ROOT / "tests/compat/golden/public_api.txt").read_text(), re.MULTILINE))
    defined = set()
    for path in (ROOT / "ffd").rglob("*.py"):
        module = ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
        if "._" not in module and not module.startswith("ffd.proto."):
            has_data_types = module.startswith(("ffd.core.", "ffd.protocol."))  # their classes are all public
            kinds = (ast.FunctionDef, ast.AsyncFunctionDef, *(() if has_data_types else (ast.ClassDef,)))
            defined |= {f"{module}.{node.name}" for node in ast.parse(path.read_text()).body if isinstance(node, kinds)}
    assert "ffd.sdk.runs.submit" in defined
    assert not [name for name in defined - known if "._" not in name]


def test_stored_and_wire_class_names_are_unchanged():
    """These class names are event tags, parts of idempotency keys, or schema names. An alias would not be enough."""
    frozen = {f"ffd.core.{name}" for name in ("commands", "reports", "events", "effects", "pages", "document.raw")}
    frozen |= {"ffd.api.http_shapes", "ffd.protocol.shapes", "ffd.core.model", "ffd.core.spec"}
    for module, name, _ in (*released("0.1.0"), *released("0.2.0")):
        target = attrgetter(name)(importlib.import_module(module))
        if module in frozen and isinstance(target, type) and hasattr(target, "__struct_fields__"):
            assert target.__name__ == name
            assert target.__struct_config__.tag in (None, name, name.lower())


def test_an_old_path_imports_the_same_module():
    for old, current in OLD_PATHS.items():
        assert importlib.import_module(old) is importlib.import_module(current)


def test_old_names_are_not_reused():
    for old in MOVED:
        package, _, name = old.rpartition(".")
        sibling = f"{current_path(package, MOVED)}.{name}"  # importing the old path would replace this module
        path = ROOT / (old if sibling == MOVED[old] else sibling).replace(".", "/")
        assert not path.with_suffix(".py").exists() and not (path / "__init__.py").exists()
    for module, names in RENAMED.items():
        namespace = vars(importlib.import_module(module))
        for name in names.keys() & namespace.keys():
            assert inspect.unwrap(namespace[name]) is namespace["__getattr__"](name), f"{module}:{name}"


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize("package", sorted({name.split(".")[1] for name in (*MOVED, *RENAMED)}))
def test_old_names_work_as_the_first_import_of_a_program(package):
    lines = [f"import {old}" for old in MOVED if old.split(".")[1] == package]
    if package == "_runner":  # So that tasks start fast, only a released path loads the table of old names.
        lines += [f"import {old}" for old, new in MOVED.items() if new.startswith("ffd._runner.") and new in RENAMED]
    for module, names in RENAMED.items():
        if module.split(".")[1] == package:
            lines += [f"import {module} as module; module.{name}" for name in names]
    python("-c", "\n".join(lines))


@pytest.mark.parametrize("first", ["ffd.core.step", "ffd.core.state.apply", "ffd.simulate.engine"])
def test_indirectly_imported_classes_have_their_old_members(first):
    """In the compiled build, these modules import the base classes of State without using the import hook."""
    python("-c", f"import {first}; from ffd.core.state import State; State.space, State.let_go")


@pytest.mark.ci_cases(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    "statement",
    ["from {package} import {name} as module", "import {package}; module = {package}.{name}"],
    ids=["from-import", "attribute"],
)
def test_an_old_module_is_found_through_its_package(statement):
    """Each lookup must be the first use of that path, because importing a module also adds it to its package."""
    lines = ["import sys, ffd.core"]  # `import ffd` alone never provided its submodules
    for old, current in MOVED.items():
        package, _, name = old.rpartition(".")
        lines += [
            statement.format(package=package, name=name),
            f"assert callable(module) or module is sys.modules[{current!r}]",
        ]
    python("-c", "\n".join(lines))


@pytest.mark.parametrize("release", RELEASES)
def test_star_imports_include_old_names(release):
    expected = defaultdict(set)
    for module, name, _ in released(release):
        path = module if release in ("0.1.0-first", "0.1.0") else current_path(module, MOVED)
        if name.isidentifier() and not name.startswith("_") and path not in HAD_ALL[release]:
            expected[module].add(name)
    expected["ffd.core.space"] = {"NodeSpace", "Space", "Trial", "could_host", "misfit"}
    expected["ffd.protocol.address"] = {"led_by"}
    expected["ffd.cli.refs"] |= {"shown"}
    for module, names in expected.items():
        namespace = {}
        exec(f"from {module} import *", namespace)  # noqa: S102
        assert not names - namespace.keys(), module


def test_an_old_path_runs_as_a_script():
    code = "import runpy; print(runpy.run_module('ffd.source.apart')['COMMAND'][-1])"
    assert python("-c", code) == "ffd._source.compile_worker\n"


@pytest.mark.slow
def test_python_m_runs_an_old_module_or_package():
    assert python("-m", "ffd.cli.main", "--version") == python("-m", "ffd", "--version")
    code = "import runpy; print(runpy.run_module('ffd.demo')['__file__'])"
    assert python("-c", code).endswith("/ffd/_demo/__main__.py\n")


def test_mock_patches_an_old_path_that_was_never_imported():
    code = """
from unittest import mock
with mock.patch("ffd.sdk.blob_client.SILENCE_S", -1), mock.patch("ffd.cli.sdk.MARK", "patched"):
    from ffd._cli.authoring.sdk import MARK
    from ffd.sdk._blobs.client import SILENCE_S
print(MARK, SILENCE_S)
"""
    assert python("-c", code) == "patched -1\n"


@pytest.mark.slow
def test_importing_an_old_path_replaces_no_attribute_of_its_package():
    """For example, `ffd.core.expr.evaluate` is both a module and a function."""
    code = f"""
from importlib import import_module
for old in {list(OLD_PATHS)}:
    package, _, name = old.rpartition(".")
    namespace = vars(import_module(package))
    before = namespace.get(name)
    import_module(old)
    assert before is None or namespace[name] is before, old
"""
    python("-c", code)


def test_the_sdk_loads_the_table_only_for_an_old_path():
    listed = {f"{package}.{name}" for package, names in OLD_SUBMODULES.items() for name in names}
    assert listed == {old for old in MOVED if old.rpartition(".")[0] in OLD_SUBMODULES}
    python("-c", "import sys, ffd; ffd.task, ffd.submit, ffd.log; assert 'ffd._compat.moved' not in sys.modules")
    python("-c", "import ffd.contexts; ffd.task, ffd.submit, ffd.log")


def test_reading_postgres_settings_does_not_load_the_driver():
    python("-c", "import sys; from ffd.plugins.store.postgres import settings; assert 'asyncpg' not in sys.modules")


@pytest.mark.parametrize("package", ["ffd.api", "ffd.core.schedule", "ffd.core.state"])
def test_unknown_names_are_not_found(package):
    with pytest.raises(ModuleNotFoundError, match=f"{package}.nothing"):
        importlib.import_module(f"{package}.nothing")
    assert not hasattr(importlib.import_module(package), "nothing")
