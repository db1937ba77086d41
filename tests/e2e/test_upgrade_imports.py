"""A program that imported a part of ffd before an upgrade can load the rest of the SDK afterwards.

    before the upgrade    import ffd.errors                    the old module stays in memory
    after it              ffd.log(...)                         loads the new ffd.sdk
    in the new ffd.sdk    from ffd.errors import NewError      fails

If this test fails, define the new name in a new module. `ffd.sdk.pinning` protects only the programs that have already
imported `ffd.sdk`.
"""

import ast
import os
import subprocess
import sys
from collections.abc import Iterator
from functools import cache
from pathlib import Path

import pytest
from support.e2e.releases import NEWEST, OLDEST_LIVE_UPGRADE, ROOT, since, unpack_release
from support.tiers import full_except

pytestmark = [pytest.mark.slow, pytest.mark.safety]

PROGRAM = """
import importlib, os, sys
sys.path.insert(0, os.path.abspath("site"))
{before}
assert ffd.__version__ == {version!r}
os.replace("upgraded", "site")
importlib.invalidate_caches()

from ffd import *
from ffd.aio import *
{after}
"""


@pytest.fixture(scope="module", params=full_except([NEWEST], since(OLDEST_LIVE_UPGRADE)))
def release(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return unpack_release(request.param, tmp_path_factory.mktemp("release") / request.param)


def imports_in(node: ast.AST) -> Iterator[str]:
    """Yield the statements that import from ffd at run time, including those in functions."""
    if isinstance(node, ast.ImportFrom) and node.module.partition(".")[0] == "ffd":
        yield ast.unparse(node)
    elif not (isinstance(node, ast.If) and ast.unparse(node.test) == "TYPE_CHECKING"):
        for child in ast.iter_child_nodes(node):
            yield from imports_in(child)


@cache
def sdk_imports(source: Path) -> str:
    paths = [source / "ffd/aio.py", *sorted(source.glob("ffd/sdk/**/*.py"))]
    return "\n".join(statement for path in paths for statement in imports_in(ast.parse(path.read_text())))


def run_across_upgrade(release: Path, directory: Path, before: str, after: str) -> None:
    (directory / "site").symlink_to(release)
    (directory / "upgraded").symlink_to(ROOT)
    program = PROGRAM.format(before=before, version=release.name, after=after)
    env = os.environ | {"FFD_ATTEMPT": "1"}  # In a task, `import ffd` also loads the hook for `ffd stack`.
    result = subprocess.run(
        [sys.executable, "-"], input=program, cwd=directory, env=env, capture_output=True, text=True
    )
    assert result.returncode == 0, result.stderr


def test_a_program_that_has_not_used_the_sdk_loads_the_new_one(release: Path, tmp_path: Path) -> None:
    run_across_upgrade(release, tmp_path, "import ffd, ffd.errors", sdk_imports(ROOT))


def test_a_program_that_has_used_the_sdk_loads_its_other_modules(release: Path, tmp_path: Path) -> None:
    run_across_upgrade(release, tmp_path, "import ffd; ffd.log", sdk_imports(release))
