"""Tests that exit codes are stable and that errors print a message and a hint instead of a traceback."""

import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.cli.cli_network import Ffd, Network

from ffd.cli import exit_codes
from ffd.core.pages import WorkflowPage
from ffd.errors import Fenced, FfdError, PluginError, Refusal, Unavailable

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]
HELLO = WorkflowPage(id=1, handle="hello.1", name="hello", project="default", state="succeeded")


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (Refusal("no", code="invalid"), 2),
        (Refusal("no", code="forbidden"), 4),
        (Refusal("no", code="unauthenticated"), 4),
        (Unavailable("no"), 5),
        (Fenced("no"), 5),
        (FfdError("the daemon failed"), 5),
        (Refusal("no", code="not_found"), 6),
        (Refusal("no", code="conflict"), 7),
        (Refusal("no", code="limit"), 7),
        (Refusal("no", code="unsupported"), 7),
        (Refusal("no", code="superseded"), 7),
        (Refusal("no", code="storage_full"), 7),
        (Refusal("no", code="unknown_future_code"), 7),
        (PluginError("no"), 7),
    ],
)
def test_each_error_maps_to_its_exit_code(ffd: Ffd, network: Network, error: FfdError, code: int) -> None:
    error.hint = "do that"
    network.fail["status"] = error
    result = ffd("daemon", "status", "--address", "grpc://there:1")
    assert (result.exit_code, result.stdout) == (code, "")
    assert result.stderr == f"error: {error.message}\nhint: do that\n"


def test_error_in_an_exception_group_is_reported_normally(ffd: Ffd, network: Network) -> None:
    def fail(_: object) -> None:
        raise ExceptionGroup("many", [ExceptionGroup("inner", [ValueError("x"), Unavailable("gone")])])

    network.on["status"] = fail
    result = ffd("daemon", "status")
    assert (result.exit_code, result.stderr) == (5, "error: gone\n")


def test_ctrl_c_exits_with_130(ffd: Ffd, network: Network) -> None:
    def press(_: object) -> None:
        raise KeyboardInterrupt

    network.on["status"] = press
    assert ffd("daemon", "status").exit_code == exit_codes.INTERRUPTED


@pytest.mark.parametrize(
    "arguments",
    [
        ("lss",),
        ("ls", "--stat", "running"),
        ("ls", "--state", "runing"),
        ("ls", "-o", "xml"),
        ("get",),
        ("get", "a/b/c"),
        ("suspend", "hello.1/hi"),
        ("cancel", "hello.1/hi", "--now"),
        ("retry", "hello.1/hi#2"),
        ("set", "hello.1", "prio=3"),
        ("set", "hello.1", "priority=1001"),
        ("set", "hello.1", "priority=-1"),
        ("wait", "hello.1", "--timeout", "soon"),
        ("logs", "hello.1", "--rank", "first"),
        ("logs", "hello.1", "--grep", "("),
        ("run", "no-such-file.yaml"),
        ("run", "x.yaml", "-p", "novalue"),
        ("submit",),
    ],
)
def test_usage_error_prints_a_message_and_exits_with_2(ffd: Ffd, network: Network, arguments: tuple[str, ...]) -> None:
    network.workflows = [HELLO]
    result = ffd(*arguments)
    assert result.exit_code == 2, result.output
    assert "error: " in result.stderr
    assert "Traceback" not in result.output
    assert result.stdout == ""


def test_non_utf8_filename_is_a_usage_error(tmp_path: Path) -> None:
    name = os.fsdecode(b"caf\xe9.yaml")
    (tmp_path / name).write_text("tasks: {a: {run: echo}}")
    result = run_real("submit", str(tmp_path / name), "--address", f"unix:{tmp_path}/none.sock", HOME=str(tmp_path))
    assert result.returncode == 2
    assert result.stderr == f"error: {tmp_path}/caf\\udce9.yaml is not valid UTF-8\n"


def test_mistyped_command_suggests_the_closest_name(ffd: Ffd) -> None:
    assert "did you mean cancel?" in ffd("cancl").stderr
    assert "did you mean cancel, or daemon stop?" in ffd("stop").stderr  # other tools call this command `stop`


@pytest.mark.parametrize(("state", "code"), [("succeeded", 0), ("failed", 1), ("cancelled", 9)])
def test_wait_exit_code_reflects_the_final_state(ffd: Ffd, network: Network, state: str, code: int) -> None:
    network.workflows = [WorkflowPage(id=1, handle="hello.1", name="hello", project="default", state=state)]
    assert ffd("wait", "hello.1").exit_code == code


def test_control_characters_in_a_name_are_escaped_in_errors(ffd: Ffd) -> None:
    result = ffd("get", "evil\x1b[31m\x07.1")
    assert result.exit_code == 6
    assert "\x1b" not in result.stderr and "\x07" not in result.stderr
    assert "evil\\x1b[31m\\x07.1" in result.stderr


def run_real(*arguments: str, **environment: str) -> subprocess.CompletedProcess[str]:
    """Run the CLI in a subprocess."""
    command = [sys.executable, "-W", "error", "-m", "ffd.cli.main", *arguments]
    return subprocess.run(
        command,
        capture_output=True,
        text=True,
        check=False,
        env={"PATH": "/usr/bin:/bin", "PYTHONPATH": str(ROOT), **environment},
    )


def test_missing_command_prints_usage() -> None:
    result = run_real()
    assert (result.returncode, result.stdout) == (2, "")
    assert "ffd run -- python train.py" in result.stderr


def test_internal_error_prints_a_traceback_only_in_debug_mode() -> None:
    script = (
        "import sys; from ffd.cli import main; "
        "main.COMMANDS['ls'] = main.CommandEntry('Daily', 'admin.about:no_such_command', ''); "
        "sys.argv = ['ffd', 'ls']; main.main()"
    )
    command = [sys.executable, "-c", script]
    plain = subprocess.run(command, capture_output=True, text=True, check=False)
    assert plain.returncode == 1
    assert plain.stderr.startswith("error: internal error in ffd: AttributeError: ")
    assert "Traceback" not in plain.stderr
    debug = subprocess.run(command, capture_output=True, text=True, check=False, env={**os.environ, "FFD_DEBUG": "1"})
    assert "Traceback" in debug.stderr


def test_invalid_event_id_or_path_is_named_in_the_error(ffd: Ffd, tmp_path: Path) -> None:
    mark = tmp_path / "mark"
    mark.write_text("hello\n")
    result = ffd("events", "--export", "--mark", str(mark))
    assert result.exit_code == 2 and f"{mark} is not a valid --mark file" in result.stderr
    assert "'yesterday' is not a valid event ID" in ffd("events", "--since", "yesterday").stderr
    assert "cannot create" in ffd("sdk", "--copy", str(mark)).stderr


def test_unreadable_subworkflow_file_is_named_in_the_error(
    ffd: Ffd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(text: bytes, filename: str) -> None:
        raise PermissionError(13, "Permission denied", "parts/train.yaml")

    monkeypatch.setattr("ffd.cli.source.used_files", fail)
    (tmp_path / "main.yaml").write_text("tasks: {train: {use: parts/train.yaml}}")
    result = ffd("lint", str(tmp_path / "main.yaml"))
    assert (result.exit_code, result.stderr) == (
        2,
        "error: Could not open file 'parts/train.yaml': Permission denied\n",
    )
