"""The verb `doctor`: what this machine offers a daemon, check by check, with a word and what to do.

Looks only; what it creates to try things out it removes. Never here: repairs.
"""

from __future__ import annotations

import ctypes
import os
import platform
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

import click

from ffd.cli import embedded, exit_codes, output
from ffd.cli.daemon import settings_of
from ffd.cli.output import Column
from ffd.cli.session import Session, Verb, pass_session, run_async
from ffd.contexts import Config, Value
from ffd.errors import FfdError
from ffd.plugins.ports import Finding
from ffd.protocol.address import SOCKET_PATH_BYTES
from ffd.view import terminal

if TYPE_CHECKING:
    from ffd.core.pages import DaemonPage
    from ffd.settings import Settings

OK: Final = "ok"
WARN: Final = "warn"
FAIL: Final = "fail"
ROOT = "/"  # of the tenants
PYTHON_LEAST = (3, 11)
SPACE_FAIL_BYTES = 256 << 20
SPACE_WARN_BYTES = 5 << 30
SKEW_MS = 2_000
NVIDIA_SECONDS = 10
NAMED = ("tls_cert", "tls_key", "tls_ca", "tokens_file", "token_keys_file", "logs_dir")  # [daemon]: must be there
SECRET: dict[str, Literal["warn", "fail"]] = {  # what it means that others may read it
    "tls_key": WARN, "tokens_file": FAIL, "token_keys_file": WARN,
}  # fmt: skip
FALLOC_KEEP_SIZE, FALLOC_PUNCH_HOLE = 0x01, 0x02


@click.command(cls=Verb)
@click.option(
    "--config",
    metavar="FILE",
    envvar="FFD_CONFIG",
    help="The daemon's settings: checks the state directory, database and cluster that they name.",
)
@output.output_option
@pass_session
def doctor(session: Session, config: str | None, form: str) -> int:
    """Check whether this machine has what a daemon needs. Exit code 1 if not."""
    settings = settings_of(session, config, {}) if config else None
    there = _place(session.config, settings) if settings else session.config
    findings = [check(there) for check in CHECKS] + _conflicting_packages()
    if settings:
        findings += [_addresses(settings), *_named(settings), *_plugins(settings, _projects(session, there))]
        findings += _store(settings)
    findings.append(_daemon(session, there))
    columns = [
        Column("CHECK", lambda finding: finding.check),
        Column("VERDICT", lambda finding: finding.verdict, state=True),
        Column("DETAIL", lambda finding: finding.detail),
    ]
    if form in ("json", "jsonl", "yaml"):
        output.emit_list([finding._asdict() for finding in findings], columns, form, str)
    else:
        output.emit_list(findings, columns, form, lambda finding: str(finding.check))
    for finding in findings:
        if finding.hint:
            terminal.say(f"{finding.verdict}: {finding.check}: {finding.hint}")
    return exit_codes.FAILED if any(finding.verdict == FAIL for finding in findings) else exit_codes.OK


def _place(config: Config, settings: Settings) -> Config:
    """Where the daemon of these settings keeps its state, and where it can be asked unless somebody named another."""
    own = next((address for address in settings.daemon.listen if address.startswith("unix:")), "")
    address = config.address if config.chosen or not own else Value(own)
    return config._replace(state=Value(settings.daemon.state_dir), address=address)


def _projects(session: Session, config: Config) -> tuple[str, ...]:
    """Those that the daemon knows, if one runs."""

    async def ask() -> tuple[str, ...]:
        async with session.client(config) as client:
            return tuple(page.tenant for page in await client.tenants() if page.tenant != ROOT)

    try:
        return run_async(ask) if embedded.is_listening(config.address.text) else ()
    except FfdError:  # `daemon` says why
        return ()


def _named(settings: Settings) -> list[Finding]:
    """What is wrong with the files that the daemon needs besides; nothing is said of good ones."""
    from ffd.plugins.auth.tokens import closed_to

    findings = []
    for name in NAMED:
        path, check = getattr(settings.daemon, name), name.replace("_", "-")
        if not path:
            continue
        try:
            found = os.stat(path)
        except OSError as error:
            findings.append(Finding(check, FAIL, f"{path}: {error.strerror}", f"make it, or change daemon.{name}"))
            continue
        if name in SECRET and found.st_mode & closed_to(found.st_uid):
            findings.append(Finding(check, SECRET[name], f"{path} can be read by others", f"chmod 600 {path}"))
    return findings


def _store(settings: Settings) -> list[Finding]:
    """Does the chosen store fit the other settings?"""
    from ffd.daemon.bootstrap import refuse_shared
    from ffd.plugins import optional, registry

    daemon, database = settings.daemon, settings.of_plugin("postgres")
    if daemon.store == "sqlite" and (database.dsn or database.dsn_file):
        detail = "[postgres] names a database, but the daemon uses SQLite"
        return [Finding("store", WARN, detail, 'set daemon.store = "postgres", after `ffd store copy` if it has state')]
    try:
        store, runtime = registry.find("store", daemon.store), registry.find("runtime", daemon.runtime)
    except FfdError:  # `_plugins` reports it
        return []
    try:
        refuse_shared(settings, store, optional.capabilities_of(runtime, settings.of_plugin(daemon.runtime)))
    except FfdError as error:
        return [Finding("store", FAIL, error.message, error.hint)]
    return []


def _plugins(settings: Settings, projects: tuple[str, ...]) -> list[Finding]:
    """What the store and the runtime of these settings say of themselves."""
    from ffd.plugins import optional, registry

    findings = []
    for kind in ("store", "runtime"):
        name = getattr(settings.daemon, kind)
        try:
            plugin = registry.find(kind, name)
        except FfdError as error:
            findings.append(Finding(kind, FAIL, error.message, error.hint))
            continue
        findings += run_async(partial(optional.checks_of, plugin, settings.of_plugin(name), projects))
    return findings


def _conflicting_packages() -> list[Finding]:
    """Warn if ffd is installed under both its old and its current distribution name."""
    from importlib import metadata

    from ffd.extensions import DISTRIBUTION

    try:
        old, current = metadata.version("ffd"), metadata.version(DISTRIBUTION)
    except metadata.PackageNotFoundError:
        return []
    detail = f"ffd {old} and {DISTRIBUTION} {current} are both installed and share files"
    hint = f"run `pip uninstall ffd`, then install {DISTRIBUTION} again with `pip install --force-reinstall`"
    return [Finding("packages", WARN, detail, hint)]


def _python(config: Config) -> Finding:
    found = platform.python_version()
    if sys.version_info < PYTHON_LEAST:
        return Finding("python", FAIL, found, "install Python 3.11 or newer")
    return Finding("python", OK, found)


def _pidfd(config: Config) -> Finding:
    """Without it a daemon cannot watch processes that are not its children."""
    from ffd.plugins.runtime.local.processes import pidfd_open

    if sys.platform != "linux":
        return Finding("pidfd", FAIL, f"not on {sys.platform}", "local tasks need Linux 5.3 or newer")
    try:
        os.close(pidfd_open(os.getpid()))
    except OSError as error:
        return Finding(
            "pidfd", FAIL, str(error.strerror), "local tasks need Linux 5.3 or newer, and a sandbox that lets"
        )
    return Finding("pidfd", OK, f"Linux {platform.release()}")


def _bash(config: Config) -> Finding:
    found = shutil.which("bash")
    if found is None:
        return Finding("bash", WARN, "not found: scripts run with sh -eu", "install bash for pipefail")
    return Finding("bash", OK, found)


@contextmanager
def _trial_file(folder: Path) -> Iterator[Path]:
    folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    descriptor, name = tempfile.mkstemp(prefix=".doctor-", dir=folder)
    os.close(descriptor)
    try:
        yield Path(name)
    finally:
        os.unlink(name)


def _state(config: Config) -> Finding:
    try:
        with _trial_file(Path(config.state.text)) as path:
            path.write_bytes(b"ffd")
            return Finding("state", OK, f"{config.state.text} is writable")
    except OSError as error:
        detail = f"{config.state.text}: {error.strerror}"
        return Finding("state", FAIL, detail, "choose another directory with --state or FFD_STATE")


def _filesystem(config: Config) -> Finding:
    from ffd.plugins.store import statedir

    kind = statedir.filesystem_of(Path(config.state.text).resolve(), statedir.mounts())
    if kind in statedir.NETWORK_FILESYSTEMS:
        return Finding(
            "filesystem", FAIL, kind, "SQLite loses data on network file systems: put the state on a local disk"
        )
    return Finding("filesystem", OK, kind or "unknown")


def _punch_hole(config: Config) -> Finding:
    """Log files are kept small by giving back their middle."""
    fallocate = getattr(ctypes.CDLL(None, use_errno=True), "fallocate", None)
    try:
        with _trial_file(Path(config.state.text)) as path, path.open("wb") as stream:
            stream.truncate(1 << 20)
            mode = FALLOC_KEEP_SIZE | FALLOC_PUNCH_HOLE
            length = ctypes.c_long(1 << 16)
            if fallocate is not None and fallocate(stream.fileno(), mode, ctypes.c_long(0), length) == 0:
                return Finding("punch-hole", OK, "can free space inside a file")
    except OSError as error:
        return Finding("punch-hole", WARN, str(error.strerror))
    return Finding(
        "punch-hole", WARN, "cannot free space inside a file", "logs that exceed their limit take more disk space"
    )


def _space(config: Config) -> Finding:
    folder = Path(config.state.text)
    while not folder.exists():
        folder = folder.parent
    free = shutil.disk_usage(folder).free
    detail = f"{terminal.size(free)} free"
    if free < SPACE_FAIL_BYTES:
        return Finding("space", FAIL, detail, "when the disk is full, no workflow is accepted: free some space")
    return Finding("space", WARN if free < SPACE_WARN_BYTES else OK, detail)


def _clock(config: Config) -> Finding:
    """The wall clock orders nothing; a file system with another one shows that a server's clock is off."""
    try:
        with _trial_file(Path(config.state.text)) as path:
            skew_ms = abs(int((path.stat().st_mtime - time.time()) * 1000))
    except OSError as error:
        return Finding("clock", WARN, str(error.strerror))
    detail = f"{time.strftime('%Y-%m-%d %H:%M:%S %Z')}, files within {terminal.duration(skew_ms)}"
    if skew_ms > SKEW_MS:
        return Finding("clock", WARN, detail, "the file server's clock differs: times shown will not agree")
    return Finding("clock", OK, detail)


def _socket(config: Config) -> Finding:
    address = config.address.text
    if not address.startswith("unix:"):
        return Finding("socket", OK, f"not used: {address}")
    path = Path(address.removeprefix("unix:"))
    if len(os.fsencode(path)) > SOCKET_PATH_BYTES:
        return Finding("socket", FAIL, f"{path} is too long", f"the kernel takes {SOCKET_PATH_BYTES} bytes: --address")
    if not path.parent.exists():
        return Finding("socket", OK, f"{path} (its directory will be made)")
    found = path.parent.stat()
    if found.st_uid != os.getuid():
        return Finding("socket", FAIL, f"{path.parent} belongs to user {found.st_uid}", "use another --address")
    if found.st_mode & 0o022:
        return Finding("socket", WARN, f"{path.parent} is writable for others", f"chmod go-w {path.parent}")
    return Finding("socket", OK, str(path))


def _addresses(settings: Settings) -> Finding:
    """Would a daemon listen where these settings say?"""
    from ffd.api.listen import GRPC_SCHEMES, HTTP_SCHEMES, Tls, checked

    daemon = settings.daemon
    tls = Tls(daemon.tls_cert, daemon.tls_key) if daemon.tls_cert or daemon.tls_key else None
    try:
        for addresses, schemes in ((daemon.listen, GRPC_SCHEMES), (daemon.http, HTTP_SCHEMES)):
            for address in addresses:
                checked(address, schemes, tls, bool(daemon.tokens_file))
    except FfdError as error:
        return Finding("addresses", FAIL, error.message, error.hint)
    return Finding("addresses", OK, ", ".join((*daemon.listen, *daemon.http)) or "a socket of your own")


def _gpus(config: Config) -> Finding:
    program = shutil.which("nvidia-smi")
    if program is None:
        return Finding("gpus", OK, "none: no nvidia-smi")
    try:
        done = subprocess.run([program, "-L"], capture_output=True, timeout=NVIDIA_SECONDS, check=False)
    except (OSError, subprocess.TimeoutExpired) as error:
        return Finding("gpus", WARN, f"nvidia-smi: {error}", "GPUs will not be offered to tasks")
    if done.returncode != 0:
        return Finding("gpus", WARN, f"nvidia-smi: exit code {done.returncode}", "GPUs will not be offered to tasks")
    lines = done.stdout.splitlines()
    count = sum(line.startswith(b"GPU ") for line in lines)  # the slices of one that MIG cuts stand below it
    return Finding("gpus", OK, f"{count} GPUs" + (f", {len(lines) - count} MIG slices" if len(lines) > count else ""))


def _daemon(session: Session, config: Config) -> Finding:
    address = config.address
    if not embedded.is_listening(address.text):
        if config.chosen:
            return Finding(
                "daemon", FAIL, f"no daemon is listening at {address.text} ({address.origin})", "ffd daemon run"
            )
        is_own = config.state == session.config.state
        return Finding("daemon", OK, "not running: ffd run brings its own" if is_own else "not running")
    try:
        page = run_async(lambda: _status(session, config))
    except FfdError as error:
        return Finding("daemon", FAIL, error.message, error.hint)
    detail = f"ffd {page.version}, {page.role}, at {address.text}"
    return Finding("daemon", WARN if page.degraded else OK, f"{detail}: {page.degraded}" if page.degraded else detail)


async def _status(session: Session, config: Config) -> DaemonPage:
    async with session.client(config) as client:
        return await client.status()


CHECKS: tuple[Callable[[Config], Finding], ...] = (
    _python, _pidfd, _bash, _state, _filesystem, _punch_hole, _space, _clock, _socket, _gpus,
)  # fmt: skip
