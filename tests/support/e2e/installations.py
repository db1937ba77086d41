"""Real installations of an earlier release and of this version, made with the manual's commands."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import uv

from support.e2e.releases import RELEASES, ROOT
from support.servers.lifecycle import CACHE, installed, run
from support.timeouts import timeout_paused

PYTHON = os.path.realpath(sys.executable)  # The last release needs the same version of Python as this one.
SYSTEM_PATH = "/usr/bin:/bin"
UV_TOOL, VENV = "uv-tool", "venv"
# For each method: the text that marks its commands in the manual, and the directories of the old and the new `ffd`.
METHODS = {
    UV_TOOL: ("uv tool install", ".local/bin", ".local/bin"),
    VENV: ("-m venv", "ffd-env/bin", "new-env/bin"),
}


class Installation:
    """The ffd of a user with the directory `home`. `path` is that user's PATH.

    Without `compiles`, uv writes no bytecode, which saves most of the time.
    """

    def __init__(self, home: Path, method: str, *, compiles: bool = True) -> None:
        self._home, self._compiles = home, compiles
        self._marker, self._old_bin, self._new_bin = METHODS[method]
        self.path = ""

    def install_release(self, version: str) -> None:
        """Install a release as its own manual says."""
        source = shutil.copytree(release_source(version), self._home / "old-source")
        commands = self._commands(source / "docs/how-to/install.md", skipped="pipx")
        done = self._run(commands, source)
        if done.returncode:
            pytest.skip(f"cannot install ffd {version}: {done.stderr[-500:]}")
        self.path = f"{self._home / self._old_bin}:{SYSTEM_PATH}"

    def upgrade(self) -> None:
        """Install this version as the upgrade guide says. The caller stops and starts the daemon."""
        source = _copy_checkout(self._home / "new-source")
        commands = self._commands(ROOT / "docs/how-to/upgrade.md", skipped="ffd daemon")
        done = self._run(commands, source)
        assert done.returncode == 0, done.stderr
        self.path = f"{self._home / self._new_bin}:{SYSTEM_PATH}"

    def _commands(self, page: Path, skipped: str) -> str:
        """Return the first block of this method on a page, without the lines that start with `skipped`."""
        block = next(
            each for each in re.findall(r"```sh\n(.*?)```", page.read_text(), re.DOTALL) if self._marker in each
        )
        commands = "\n".join(line for line in block.splitlines() if not line.startswith(skipped))
        return commands if self._compiles else commands.replace(" --compile-bytecode", "")

    def _run(self, commands: str, source: Path) -> subprocess.CompletedProcess[str]:
        """Run commands in another home directory, but with this user's package index and download caches."""
        env = {name: value for name, value in os.environ.items() if not name.startswith(("XDG_", "UV_TOOL", "PYTHON"))}
        env |= {
            "HOME": str(self._home),
            "PATH": f"{os.path.dirname(PYTHON)}:{SYSTEM_PATH}",
            "XDG_CACHE_HOME": str(CACHE.parent),
            "XDG_CONFIG_HOME": os.environ.get("XDG_CONFIG_HOME", str(Path.home() / ".config")),
        }
        script = f'uv() {{ "$0" "$@"; }}\n{commands}'
        with timeout_paused():
            command = ["bash", "-ec", script, uv.find_uv_bin()]
            return subprocess.run(command, cwd=source, env=env, capture_output=True, text=True, timeout=600)


def _copy_checkout(directory: Path) -> Path:
    """Copy the files that git does not ignore, so that a build leaves the checkout alone."""
    listing = subprocess.check_output(["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"], cwd=ROOT)
    for name in os.fsdecode(listing).split("\0"):
        if (ROOT / name).is_file():
            (directory / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, directory / name)
    return directory


def release_source(version: str) -> Path:
    """Return a directory with all files of a release."""

    def unpack(directory: Path) -> None:
        directory.mkdir()
        run("git", "-C", ROOT, "archive", "-o", directory / "source.tar", RELEASES[version])
        run("tar", "-xf", "source.tar", cwd=directory)
        (directory / "source.tar").unlink()

    return installed(f"source-{version}", "pyproject.toml", unpack)


def release_image(version: str) -> Path:
    """Return an OCI archive of a release's image, without the compiled core."""
    source = release_source(version)

    def build(directory: Path) -> None:
        shutil.copytree(source, directory / "source")
        env = os.environ | {"PYTHON": PYTHON, "FFD_BUILD_CACHE": str(directory / "source/cache")}
        run("./dev", "image", "--plain", "--output", directory / "image.tar", cwd=directory / "source", env=env)
        shutil.rmtree(directory / "source")

    return installed(f"image-{version}", "image.tar", build) / "image.tar"
