"""`./dev release`, in a small repository whose builds are stand-ins."""

import os
import platform
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
BUILD = '#!/bin/sh\nmkdir -p build; echo "$1" > "build/$1-cp314-linux"; echo "build/$1-cp314-linux"\n'
FILES = {
    ".gitignore": "build/\ndist/\n",
    "CHANGELOG.md": "## 1.2.0\n\nReleased on 2020-02-03.\n",
    "dev": BUILD,
    "ffd/__init__.py": '__version__ = "1.2.0"\n',
    "tests/flaky.toml": "# No test is listed.\n\n",
    "tools/release.sh": (ROOT / "tools/release.sh").read_text(),
}
COMMIT = "git commit --quiet --allow-empty --message change"

pytestmark = [pytest.mark.process, pytest.mark.skipif(not shutil.which("git"), reason="needs git")]


def shell(directory: Path, script: str) -> subprocess.CompletedProcess[str]:
    env = {"HOME": str(directory), "PATH": os.environ["PATH"]}
    return subprocess.run(["sh", "-ec", script], cwd=directory, env=env, capture_output=True, text=True)


def create_repository(directory: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
        (directory / name).chmod(0o755)
    identity = "git config user.name test; git config user.email test@example.com"
    shell(directory, f"git init; {identity}; git add .; {COMMIT}").check_returncode()


def test_a_release_has_three_files_with_checksums_and_a_command_for_its_tag(tmp_path: Path) -> None:
    create_repository(tmp_path, FILES)
    result = shell(tmp_path, "tools/release.sh")
    assert (result.returncode, result.stdout) == (0, "dist/1.2.0\n")
    name = f"ffd-1.2.0-linux-{platform.machine()}"
    checked = shell(tmp_path / "dist/1.2.0", f"sha256sum --check SHA256SUMS; cat {name} {name}-image.tar")
    verdicts = ["wheel-cp314-linux: OK", f"{name}: OK", f"{name}-image.tar: OK"]
    assert checked.stdout.splitlines() == [*verdicts, "binary", "image"]

    assert shell(tmp_path, "git tag").stdout == ""
    shell(tmp_path, result.stderr.partition("release: ")[2])
    assert shell(tmp_path, "git describe; tools/release.sh").stdout == "v1.2.0\ndist/1.2.0\n"


@pytest.mark.parametrize(
    ("files", "before", "message"),
    [
        ({}, "touch ffd/new.py", "untracked files"),
        ({}, f"git tag v1.2.0; {COMMIT}", "another commit has the tag"),
        ({"CHANGELOG.md": "## 1.2.0\n\n## 1.1.0\n\nReleased on 2020-01-01.\n"}, "", "no date for 1.2.0"),
        ({"tests/flaky.toml": '"a" = "b"\n'}, "", "lists a test"),
        ({"dev": BUILD + "echo >> CHANGELOG.md"}, "", "changed or untracked"),
        ({"dev": BUILD + COMMIT}, "", "changed during the build"),
        ({"dev": BUILD + '[ "$1" != image ] || { echo no image >&2; exit 69; }'}, "", "no image"),
    ],
)
def test_a_refused_release_writes_no_files(tmp_path: Path, files: dict[str, str], before: str, message: str) -> None:
    create_repository(tmp_path, FILES | files)
    result = shell(tmp_path, f"{before}\ntools/release.sh")
    assert result.returncode != 0 and message in result.stderr
    assert not (tmp_path / "dist").exists()
