"""`ffd config daemon` parses the settings file as the daemon does."""

import subprocess
import sys

import pytest


@pytest.mark.parametrize(
    ("text", "code", "expected"),
    [("[slurm]\nidle_ms = 2m\n", 2, "s.toml: invalid TOML"), ('\ufeff[daemon]\nstore = "memory"\n', 0, "s.toml")],
    ids=["syntax error", "byte order mark"],
)
def test_no_internal_error(tmp_path, text, code, expected):
    (tmp_path / "s.toml").write_text(text, encoding="utf-8")
    command = [sys.executable, "-m", "ffd.cli.main", "config", "daemon", "--config", "s.toml"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == code, done.stderr
    assert expected in done.stdout + done.stderr
