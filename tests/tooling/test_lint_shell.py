"""`./dev lint-shell`, on a small project and with a stand-in for ShellCheck that prints its arguments."""

import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
TOOLS = ("dirname", "find", "getconf", "git", "grep", "head", "rm", "timeout", "tr", "xargs")
SCRIPTS = {"a/part.sh": "true\n", ".ci/run": "#!/bin/sh\n", "two words": "#!/usr/bin/env bash\n"}
OTHERS = {"tool": "#!/usr/bin/python3\n", "page.md": "\n#!/bin/sh\n", ".venv/a.sh": "", ".gitignore": ".venv\n"}

pytestmark = pytest.mark.process


def lint(directory: Path, **programs: str) -> subprocess.CompletedProcess[str]:
    """Run the command in `directory/project`, with only `TOOLS` and the given scripts on the PATH."""
    project, bin_dir = directory / "project", directory / "bin"
    for name, text in (SCRIPTS | OTHERS).items():
        (project / name).parent.mkdir(parents=True, exist_ok=True)
        (project / name).write_text(text)
    bin_dir.mkdir()
    for path in filter(None, map(shutil.which, TOOLS)):
        (bin_dir / Path(path).name).symlink_to(path)
    for name, script in programs.items():
        (bin_dir / name).write_text(f"#!/bin/sh\n{script}\n")
        (bin_dir / name).chmod(0o755)
    command = [shutil.copy(ROOT / "dev", project), "lint-shell"]
    return subprocess.run(command, env={"HOME": str(directory), "PATH": str(bin_dir)}, capture_output=True, text=True)


def stand_in(version: str, code: int = 0) -> str:
    return f'[ "$1" != --version ] || echo version: {version}; shift; printf "%s\\n" "$@"; exit {code}'


@pytest.mark.parametrize("is_checkout", [True, False])
def test_scripts_are_found_by_suffix_and_first_line(tmp_path: Path, is_checkout: bool) -> None:
    if is_checkout:
        subprocess.run(
            [shutil.which("git") or pytest.skip("needs git"), "init", "-q", tmp_path / "project"], check=True
        )
    result = lint(tmp_path, shellcheck=stand_in("0.9.0"))
    assert result.returncode == 0, result.stderr
    assert {line.removeprefix("./") for line in result.stdout.splitlines()} == {"dev", *SCRIPTS}


def test_a_warning_fails_the_command(tmp_path: Path) -> None:
    assert lint(tmp_path, shellcheck=stand_in("0.11.0", code=1)).returncode == 1


@pytest.mark.parametrize("programs", [{}, {"micromamba": "exit 1"}, {"shellcheck": stand_in("0.7.1")}])
def test_it_is_skipped_if_shellcheck_is_unavailable(tmp_path: Path, programs: dict[str, str]) -> None:
    result = lint(tmp_path, **programs)
    assert result.returncode == 69 and "ShellCheck" in result.stderr
