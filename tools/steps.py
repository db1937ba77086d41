"""Run build steps, and cache their results in ~/.cache/ffd-build, or in $FFD_BUILD_CACHE.

A result's directory is named after the digest of its inputs, so all checkouts can share the cache, even concurrently.
"""

import fcntl
import hashlib
import inspect
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterable
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[1]
USER_CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
CACHE = Path(os.environ.get("FFD_BUILD_CACHE") or USER_CACHE / "ffd-build").absolute()
DOWNLOAD_S = 400
KEPT_RESULTS = 3  # per step, besides those that were used in the last IN_USE_S
IN_USE_S = 3_600


class Unavailable(Exception):
    """A tool or package that the build needs cannot be installed. ffd's own code is not at fault."""


def cached(name: str, inputs: Iterable[Path | str], build: Callable[..., None], *arguments: object) -> Path:
    """Return the directory of a build step. Call `build(directory, *arguments)` if it or an input has changed."""
    digest = hashlib.sha256(f"{CACHE} {inspect.getsource(build)}".encode())
    for value in inputs:
        if isinstance(value, Path):
            value = f"{str(value).removeprefix(str(REPOSITORY))} {hashlib.sha256(value.read_bytes()).hexdigest()}"
        digest.update(f"{value}\0".encode())
    directory = CACHE / name / digest.hexdigest()[:16]
    directory.parent.mkdir(parents=True, exist_ok=True)
    with open(CACHE / f"{name}.lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not (directory / "stamp").exists():
            say(f"building {name}")
            shutil.rmtree(directory, ignore_errors=True)
            directory.mkdir()
            build(directory, *arguments)
            (directory / "stamp").write_text(digest.hexdigest())
        os.utime(directory)
        for old in sorted(directory.parent.iterdir(), key=os.path.getmtime)[:-KEPT_RESULTS]:
            if old.stat().st_mtime < time.time() - IN_USE_S:
                (old / "stamp").unlink(missing_ok=True)
                shutil.rmtree(old)
    return directory


def run(*command: str | Path, env: dict[str, str] | None = None, cwd: Path | None = None) -> str:
    """Run a command and return its standard output. If it fails, print all its output and exit."""
    result = subprocess.run(command, env=env, cwd=cwd, capture_output=True, text=True, check=False)
    if result.returncode:
        name = Path(command[0]).name
        sys.exit(f"{result.stdout}{result.stderr}dev: {name} failed with exit code {result.returncode}")
    return result.stdout


def download(*command: str | Path, cwd: Path | None = None) -> str:
    """Run a package manager and return its output. Raise Unavailable if it fails or takes too long."""
    try:
        return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=True, timeout=DOWNLOAD_S).stdout
    except subprocess.CalledProcessError as error:
        raise Unavailable(f"{command[0]} failed: {error.stderr.strip()[-500:]}") from None
    except (OSError, subprocess.TimeoutExpired) as error:
        raise Unavailable(f"{command[0]} failed: {error}") from None


def run_script(main: Callable[[], None]) -> None:
    """Call a build script's `main`. Exit with EX_UNAVAILABLE if it raises Unavailable, so that tests can skip."""
    os.umask(0o022)
    try:
        main()
    except Unavailable as error:
        say(str(error))
        sys.exit(os.EX_UNAVAILABLE)


def say(text: str) -> None:
    print(f"dev: {text}", file=sys.stderr, flush=True)
