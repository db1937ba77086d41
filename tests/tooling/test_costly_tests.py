"""`./dev test` skips the listed tests, but keeps a case of each `safety` function, and CI runs them all."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tools.stages import plans
from tools.stages.costly_tests import LIMIT_S, Costs, checksum, read_costs, write_costs
from tools.steps import REPOSITORY

TESTS = f"""
import time, pytest

def test_cheap(): pass

def test_costly():
    end_s = time.process_time() + {4 * LIMIT_S}
    while time.process_time() < end_s: pass

@pytest.mark.safety
@pytest.mark.parametrize("case", "ab")
def test_safe(case): pass
"""
SLOW = "import pytest\n@pytest.mark.slow\ndef test_slow(): pass\n"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "pytest.ini").write_text("[pytest]\nmarkers =\n slow\n safety\n")
    (tmp_path / "tests").mkdir()
    (tmp_path / "tests/test_a.py").write_text(TESTS)
    (tmp_path / "tests/test_b.py").write_text(SLOW)
    return tmp_path


def run_pytest(root: Path, *options: str) -> list[str]:
    """Return the names of the tests that the output mentions."""
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tools.stages.costly_tests", *options]
    env = os.environ | {"PYTHONPATH": str(REPOSITORY), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    output = subprocess.check_output(command, cwd=root, env=env, text=True)
    return [line.partition("::")[2] for line in output.splitlines() if "::" in line]


@pytest.mark.slow
def test_listed_tests_are_skipped_except_for_a_safety_case_and_an_edited_file(root: Path) -> None:
    listed = {"test_costly": 1.0, "test_safe[a]": 2.0, "test_safe[b]": 1.0}
    tests = {f"tests/test_a.py::{name}": cpu_s for name, cpu_s in listed.items()}
    write_costs(root, Costs({"tests/test_b.py": checksum(root / "tests/test_b.py")}, tests))
    assert run_pytest(root, "--collect-only", "--skip-costly") == ["test_cheap", "test_safe[b]"]

    (root / "tests/test_b.py").write_text(f"{SLOW}def test_new(): pass\n")
    assert "test_new" in run_pytest(root, "--collect-only", "--skip-costly")


@pytest.mark.slow
def test_measuring_lists_costly_tests_and_slow_files_and_forgets_deleted_ones(root: Path) -> None:
    write_costs(root, Costs({"tests/test_gone.py": 1}, {"tests/test_a.py::test_gone": 1.0}))
    run_pytest(root, "--measure-costs", "-m", "not slow")
    costs = read_costs(root)
    assert list(costs.tests) == ["tests/test_a.py::test_costly"]
    assert list(costs.slow_files) == ["tests/test_b.py"]


def test_ci_skips_the_listed_tests_only_on_the_compiled_core() -> None:
    assert "--skip-costly" in plans.TEST[-1].command
    stages = [*plans.TEST_ALL, *plans.CI, *plans.full([])]
    assert [stage for stage in stages if "--skip-costly" in stage.command] == plans.select(plans.CI, ["compiled"])[1:]
    assert [stage.name for stage in plans.TEST_ALL] == [stage.name for stage in plans.TEST]
