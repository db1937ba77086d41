"""Tests for the arguments, outputs and error messages of `python -m ffd.sdk.call module:function`."""

import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from support.sdk.sdk_fakes import TIMEOUT_S

from ffd.plugins.runtime.exit_report import read_outputs

pytestmark = [pytest.mark.slow, pytest.mark.process]

ROOT = Path(__file__).parents[2]

MODULE = """
import asyncio
import ffd

class Holder:
    @staticmethod
    def inner():
        return {"where": "inside"}

def rows(src, shard=0):
    return {"rows": len(src) * 10 + shard, "src": src}

async def later(n):
    return n + 1

def nothing():
    print("hello")

def fails(depth=2):
    if depth:
        return fails(depth - 1)
    raise ValueError("bad data")

async def fails_later():
    raise ValueError("bad data later")

def sets_itself():
    ffd.set_output("early", 1)
    return {"late": "two\\nlines", "more": [1]}

def leaves():
    raise SystemExit(7)

def gives(kind):
    return {"nan": {"x": float("nan")}, "name": {"a-b": 1}, "object": object(), "large": {"x": "y" * (2 << 20)},
            "total": {f"x{n}": "y" * 300_000 for n in range(4)}}[kind]

def batches():
    yield 1

value = 3
"""


class Workdir:
    """A task's working directory."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.output = directory / "output"
        (directory / "steps.py").write_text(MODULE)

    def call(self, *argv: str, arguments: Any = None, **env: str) -> subprocess.CompletedProcess[str]:
        if arguments is not None:
            (self.directory / "with.json").write_text(json.dumps(arguments))
            env["FFD_WITH_FILE"] = str(self.directory / "with.json")
        return subprocess.run(
            [sys.executable, "-W", "error", "-m", "ffd.sdk.call", *argv],
            cwd=self.directory,
            env={"PYTHONPATH": str(ROOT), "FFD_OUTPUT": str(self.output), **env},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def outputs(self) -> Any:
        return json.loads(self.output.read_text())


@pytest.fixture
def workdir(tmp_path: Path) -> Workdir:
    return Workdir(tmp_path)


def test_returned_dict_becomes_the_outputs(workdir: Workdir) -> None:
    result = workdir.call("steps:rows", arguments={"src": "abc", "shard": 4})
    assert (result.returncode, result.stdout, result.stderr) == (0, "", "")
    assert workdir.outputs() == {"rows": 34, "src": "abc"}


def test_coroutine_is_awaited_and_non_dict_value_becomes_result(workdir: Workdir) -> None:
    assert workdir.call("steps:later", arguments={"n": 1}).returncode == 0
    assert workdir.outputs() == {"result": 2}


def test_undeclared_outputs_are_discarded_with_a_warning(workdir: Workdir) -> None:
    """An extra return value must not fail a task that has finished its work."""
    result = workdir.call("steps:rows", arguments={"src": "abc", "shard": 4}, FFD_OUTPUT_NAMES="rows,loss")
    assert (result.returncode, workdir.outputs()) == (0, {"rows": 34})
    assert "discarded values from steps:rows that are not declared in `outputs`: src" in result.stderr
    workdir.output.unlink()
    result = workdir.call("steps:later", arguments={"n": 1}, FFD_OUTPUT_NAMES="")
    assert (result.returncode, workdir.output.exists()) == (0, False)
    assert "discarded values from steps:later that are not declared in `outputs`: result" in result.stderr


def test_returning_none_sets_no_outputs(workdir: Workdir) -> None:
    result = workdir.call("steps:nothing")
    assert (result.returncode, result.stdout) == (0, "hello\n")
    assert not workdir.output.exists()


def test_an_attribute_path_is_followed(workdir: Workdir) -> None:
    assert workdir.call("steps:Holder.inner").returncode == 0
    assert workdir.outputs() == {"where": "inside"}


def test_working_directory_is_added_to_sys_path(workdir: Workdir) -> None:
    assert workdir.call("steps:later", arguments={"n": 1}, PYTHONSAFEPATH="1").returncode == 0


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("variable", ["LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID"])
def test_only_local_rank_zero_writes_outputs(workdir: Workdir, variable: str) -> None:
    for rank in ("1", "0", "2"):
        assert workdir.call("steps:later", arguments={"n": int(rank)}, **{variable: rank}).returncode == 0
    assert workdir.outputs() == {"result": 1}


def test_outputs_are_appended_to_an_existing_file(workdir: Workdir) -> None:
    workdir.output.write_text("shell=1\n")
    assert workdir.call("steps:later", arguments={"n": 1}).returncode == 0
    assert workdir.output.read_text() == "shell=1\nresult=2\n"


def test_outputs_set_by_the_function_are_preserved(workdir: Workdir) -> None:
    result = workdir.call("steps:sets_itself")
    assert "line break" in result.stderr  # a multi-line value needs a daemon, and none is running
    assert result.returncode == 1
    assert workdir.output.read_text() == "early=1\n"


def test_traceback_shows_only_user_frames(workdir: Workdir) -> None:
    result = workdir.call("steps:fails")
    assert result.returncode == 1
    lines = result.stderr.splitlines()
    assert lines[0] == "Traceback (most recent call last):"
    assert lines[-1] == "ValueError: bad data"
    assert [line for line in lines if 'File "' in line] == [
        f'  File "{workdir.directory}/steps.py", line {number}, in fails' for number in (21, 21, 22)
    ]


def test_coroutine_traceback_shows_only_user_frames(workdir: Workdir) -> None:
    result = workdir.call("steps:fails_later")
    assert result.returncode == 1
    assert len([line for line in result.stderr.splitlines() if 'File "' in line]) == 1
    assert "ffd/sdk" not in result.stderr


def test_import_error_shows_the_failing_line(workdir: Workdir) -> None:
    (workdir.directory / "broken.py").write_text("import not_there_at_all\n")
    result = workdir.call("broken:f")
    assert result.returncode == 1
    assert "No module named 'not_there_at_all'" in result.stderr
    assert [line for line in result.stderr.splitlines() if 'File "' in line] == [
        f'  File "{workdir.directory}/broken.py", line 1, in <module>'
    ]


@pytest.mark.parametrize(
    ("argv", "arguments", "expected"),
    [
        ((), None, "usage: python -m ffd.sdk.call module:function"),
        (("steps",), None, "invalid call target 'steps': expected module:function"),
        (("nowhere.at_all:f",), None, "cannot find the module nowhere"),
        (("steps:missing",), None, "steps has no attribute missing"),
        (("steps:value",), None, "steps:value is not callable: its type is int"),
        (("steps:batches",), None, "steps:batches is a generator function, so calling it would not run its code"),
        (("steps:rows",), {}, "missing a required argument: 'src'"),
        (("steps:rows",), {"src": "a", "shart": 1}, "got an unexpected keyword argument 'shart'"),
        (("steps:rows",), [1], "FFD_WITH_FILE must contain a JSON object"),
    ],
)
def test_invalid_call_prints_a_one_line_error(
    workdir: Workdir, argv: tuple[str, ...], arguments: Any, expected: str
) -> None:
    result = workdir.call(*argv, arguments=arguments)
    assert result.returncode == 1
    assert expected in result.stderr
    assert len(result.stderr.splitlines()) == 1
    assert not workdir.output.exists()


@pytest.mark.parametrize(
    ("kind", "expected"),
    [
        ("name", "must be an identifier"),
        ("object", "output result has the type builtins.object, which is not JSON"),
        ("large", "exceeds the limit MAX_VALUE_BYTES"),
        ("total", "more than MAX_OUTPUT_FILE_BYTES"),
    ],
)
def test_invalid_output_is_discarded_without_failing_the_task(workdir: Workdir, kind: str, expected: str) -> None:
    result = workdir.call("steps:gives", arguments={"kind": kind})
    assert result.returncode == 0
    assert expected in result.stderr and "discarded" in result.stderr
    assert len(result.stderr.splitlines()) == 1
    outputs = read_outputs(str(workdir.output), 1 << 20)
    assert not outputs.pairs and not outputs.fault
    assert bool(outputs.warnings) == (kind != "name")
    assert all(expected.removeprefix("output result ") in text for text in outputs.warnings.values())


def test_the_reason_for_a_discarded_output_is_left_out_if_it_could_quote_a_secret(workdir: Workdir) -> None:
    workdir.call("steps:gives", arguments={"kind": "object"}, FFD_SECRET_NAMES="KEY", KEY="hunter22")
    warnings = read_outputs(str(workdir.output), 1 << 20).warnings
    assert warnings == {"result": "output result was discarded: the task's log says why"}


def test_nan_output_is_stored_as_a_string(workdir: Workdir) -> None:
    result = workdir.call("steps:gives", arguments={"kind": "nan"})
    assert result.returncode == 0 and "output x is nan" in result.stderr
    assert json.loads(workdir.output.read_text()) == {"x": "nan"}


def test_missing_or_invalid_arguments_file_is_reported(workdir: Workdir) -> None:
    assert "cannot read FFD_WITH_FILE" in workdir.call("steps:rows", FFD_WITH_FILE="/nowhere/with.json").stderr
    (workdir.directory / "bad.json").write_text("{")
    bad = os.fspath(workdir.directory / "bad.json")
    assert "cannot read FFD_WITH_FILE" in workdir.call("steps:rows", FFD_WITH_FILE=bad).stderr


def test_system_exit_code_is_preserved(workdir: Workdir) -> None:
    assert workdir.call("steps:leaves").returncode == 7
