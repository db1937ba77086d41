"""The `ffd secret` commands as real processes, with no daemon running."""

import os
import pty
import subprocess
import sys
from pathlib import Path

import pytest
from support.forked_cli import run_ffd

pytestmark = [pytest.mark.process, pytest.mark.safety]

FFD = (sys.executable, "-m", "ffd.cli.main")
WORKFLOW = 'tasks: {t: {secrets: {A: a/piped, B: a/typed}, run: \'test "${#A} ${#B}" = "11 12"\'}}'


@pytest.fixture(autouse=True)
def home(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for name in [name for name in os.environ if name.startswith("FFD_")]:
        monkeypatch.delenv(name)
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))


def ffd(*args: str, stdin: bytes = b"") -> tuple[int, str]:
    done = run_ffd(*args, input=stdin, merges_stderr=True)
    return done.returncode, done.stdout


@pytest.mark.slow
def test_piped_and_typed_values_reach_a_task() -> None:
    assert (
        "stored the secret a/piped in project default" in ffd("secret", "set", "a/piped", stdin=b"piped value\r\n")[1]
    )
    terminal, device = pty.openpty()
    command = [*FFD, "secret", "set", "a/typed"]
    with subprocess.Popen(command, stdin=device, stdout=device, stderr=device, start_new_session=True) as process:
        shown = b""
        while b"hidden" not in shown:
            shown += os.read(terminal, 1_000)
        if b"hidden): " not in shown:  # echo is off only once the whole prompt is shown
            shown += os.read(terminal, 1_000)
        os.write(terminal, b"s3cr3t typed\n")
        assert process.wait(120) == 0
    shown += os.read(terminal, 10_000)
    os.close(terminal)
    os.close(device)
    assert b"stored the secret" in shown and b"s3cr3t" not in shown
    assert "re-encrypted 2 secrets" in ffd("secret", "rotate")[1]
    assert ffd("secret", "ls", "-o", "name") == (0, "a/piped\na/typed\n")
    code, text = ffd("run", "-", stdin=WORKFLOW.encode())
    assert code == 0, text


@pytest.mark.parametrize(
    ("args", "stdin", "message"),
    [
        (("a/b", "s3cr3t"), b"", "standard input"),
        (("a/b=s3cr3t",), b"", "standard input"),
        (("a/b",), b"s3cr3t\xff", "not UTF-8"),
        (("a/b",), b"s3cr3t" * 30_000, "size limit"),
    ],
    ids=["argument", "assignment", "binary", "large"],
)
def test_bad_input_is_refused_without_being_shown(args: tuple[str, ...], stdin: bytes, message: str) -> None:
    code, text = ffd("secret", "set", *args, stdin=stdin)
    assert code and message in text and "s3cr3t" not in text
