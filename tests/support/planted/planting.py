"""Mutation testing: plant a bug in a copy of the package and check that the tests detect it.

Each `Bug` is a small, plausible mistake that breaks one guarantee. Its tests must fail, and their output must identify
the guarantee, for example by naming an invariant, a golden file or a test.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
COPIED_DIRECTORIES = ("ffd", "tests/core", "tests/golden", "tests/sim", "tests/daemon", "tests/support")
TIMEOUT_S = 600
# These errors usually mean that a replacement is out of date, so the tests failed for the wrong reason.
STALE_CODE_ERRORS = re.compile(r"\b(Name|UnboundLocal|Attribute|Import|ModuleNotFound|Syntax|Indentation)Error\b")


class Bug(NamedTuple):
    """A source code change and the tests that must detect it."""

    name: str
    expected_output: str  # text that the failing pytest run must print
    file: str  # relative to ffd/
    old: str  # the snippet to replace, which must appear exactly once in the file
    new: str  # the replacement
    tests: str  # pytest IDs, separated by spaces


def assert_detected(bug: Bug, directory: Path) -> None:
    """Plant `bug` in a copy of the project in `directory`, and check that its tests fail for the expected reason."""
    copy_project(directory)
    plant(bug, directory)
    result = run_tests(directory, bug.tests)
    output = result.stdout[-3_000:] + result.stderr[-2_000:]
    stale = STALE_CODE_ERRORS.search(result.stdout + result.stderr)
    assert stale is None, f"the tests raised {stale[0]}; update the replacement to match {bug.file}:\n{output}"
    assert result.returncode != 0, f"the tests did not detect the bug:\n{output}"
    assert result.returncode == 1, f"pytest could not run the tests; check their IDs:\n{output}"
    assert bug.expected_output in result.stdout, f"the tests failed without printing {bug.expected_output!r}:\n{output}"


def plant(bug: Bug, directory: Path) -> None:
    """Apply `bug` to the copy of the project in `directory`."""
    path = directory / "ffd" / bug.file
    text = path.read_text()
    count = text.count(bug.old)
    assert count == 1, f"{bug.name}: the snippet must appear once in {bug.file}, but appears {count} times"
    path.unlink()  # Break the hard link so that the original file is not modified.
    path.write_text(text.replace(bug.old, bug.new))


def copy_project(directory: Path) -> None:
    """Copy the package and the required tests into `directory`, keeping their cached bytecode valid."""
    copy = os.link if directory.stat().st_dev == ROOT.stat().st_dev else shutil.copy2
    for name in COPIED_DIRECTORIES:
        shutil.copytree(ROOT / name, directory / name, copy_function=copy)
    shutil.copy(ROOT / "pyproject.toml", directory)


def run_tests(directory: Path, tests: str, *options: str) -> subprocess.CompletedProcess[str]:
    """Run `tests` against the copy in `directory`, stopping at the first failure."""
    command = [sys.executable, "-m", "pytest", "-q", "-x", "-p", "no:cacheprovider", "--tb=short", *tests.split()]
    command += ["-o", "verbosity_assertions=2"]  # Truncated output could hide an error that the simulation recorded.
    command += [
        "-p",
        "support.planted.planted_settings",
        "-p",
        "anyio",
        "-p",
        "timeout",
        "-p",
        "hypothesispytest",
        *options,
    ]
    command += ["-p", "support.effort", "--effort=ci"]
    overrides = {
        "PYTHONPATH": os.pathsep.join([str(directory), str(directory / "tests")]),
        "PYTHONDONTWRITEBYTECODE": "1",
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",  # Other plugins would only slow down the start.
        "HYPOTHESIS_STORAGE_DIRECTORY": str(ROOT / ".hypothesis"),  # caches the constants found in each source file
    }
    return subprocess.run(
        command, cwd=directory, env={**os.environ, **overrides},
        capture_output=True, text=True, check=False, timeout=TIMEOUT_S,
    )  # fmt: skip
