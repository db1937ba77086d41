"""The steps with which the task wrapper sets up a replica, and the removal of the files that they copied.

In a private working directory, the task's `files` and `inputs` take precedence over files of the code snapshot.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, TypedDict

from ffd._portable.checkpoint_dir import CheckpointLink, is_inside
from ffd._runner.daemon_link import DaemonLink
from ffd._runner.s3 import transfers
from ffd.errors import FfdError
from ffd.sdk._blobs.transfer import download, parse_uri
from ffd.sdk._code.archive import unpack
from ffd.sdk._code.import_path import snapshot_entries
from ffd.sdk.errors import Superseded
from ffd.sdk.lines import notice

if TYPE_CHECKING:
    from ffd._runner.python_env.setup import PythonHost
    from ffd._runner.service_role import ServicePlan

_ACCESS_CHECK_S = 2  # how long the check of the S3 keys waits for a server that does not answer


class Plan(TypedDict, total=False):
    """The wrapper's instructions, from `ffd.plugins._runtime.staging`."""

    code: str  # digest of the code snapshot, or ""
    python: dict[str, Any] | None  # the Python environment
    python_host: PythonHost  # where environments are kept, and how uv is run
    sdk: str  # the directory or archive that contains the standalone SDK
    inputs: dict[str, str | list[str]]  # relative path -> URI or URIs
    checksums: dict[str, str]  # URI -> SHA-256 of each artifact in S3 that is an input or contains one
    editors: dict[str, str]  # URI in `checksums` -> an upstream task that may have changed it on purpose
    records: str  # the directory of the records about artifact paths, unless each of `shared` has its own
    stored: dict[str, tuple[list[str], str]]  # artifact name -> (its path, split at variables; its `to` or "")
    workdir: str  # the task's `workdir`
    is_gang: bool  # the attempt has several replicas
    ranks: int  # the number of replicas that must finish before rank 0 stores the artifacts
    idle_s: float  # the task's idle timeout, or 0
    run_s: float  # the attempt's run timeout, or 0
    directory: str  # the replica's private directory, or "" if it has none
    scratch: str  # a directory for temporary files, on the same file system
    shared: list[str] | None  # the directories that all replicas share, or None for all except the private one
    forwards_stop: bool  # SIGTERM reaches only the wrapper, and not its whole process group
    output_bytes: int  # the size above which the runtime cannot read $FFD_OUTPUT
    reports_use: bool  # nothing else measures what the replica uses
    keeps_checkpoint: bool  # the task has `checkpoint`
    checkpoint: str  # a relative `checkpoint.path` to link to $FFD_CHECKPOINT_DIR, or ""
    files: dict[str, str]  # those of the task's `files` that the runtime does not write
    shell: dict[str, Any]  # the settings of `ffd shell`
    original_checkpoint: str  # the checkpoint directory of the task that the shell reproduces, or ""
    stored_on_failure: list[str]  # the names of the artifacts with `store_on_failure`
    grace_s: float  # with such artifacts, the program's grace period
    upload_s: float  # and the time for storing them, which follows it
    metrics: dict[str, Any]  # `Staging.metrics`, if the task has any
    lead_rank: int  # with gang roles, the first rank of the first role that is not a service
    service: ServicePlan  # set if the replica's gang role is a service
    dns_delay_s: float  # set if a service's host name appears in DNS only about this long after its start


class StagingError(Exception):
    """A failure of the wrapper. `cause` is "input" for a bad input, "output" for a failed copy, or else "error"."""

    def __init__(self, message: str, cause: str = "error") -> None:
        super().__init__(message)
        self.cause = cause


@contextmanager
def failing_as(what: str, missing_cause: str = "error") -> Iterator[None]:
    """Turn the errors of a transfer or file operation into a `StagingError` whose message starts with `what`."""
    try:
        yield
    except Superseded:
        raise
    except FfdError as error:
        hint = f"; {error.hint}" if error.hint and error.code != "storage_full" else ""
        cause = missing_cause if error.code in ("not_found", "conflict") else "error"
        raise StagingError(f"{what}: {error.message}{hint}", cause) from None
    except OSError as error:
        raise StagingError(f"{what}: {error.strerror or error}") from None


class Setup:
    """The state that the steps share.

    Attributes:
        env: The program's environment.
        directory: The private directory, which holds the code snapshot, or "".
        copies: The signature of each file that was copied from the snapshot or an input, by absolute path.
        s3_python: The interpreter that copies from and to S3, or "" if the task needs none.
        checkpoint: The link from a relative `checkpoint.path` to the checkpoint directory, or None.
        fills_checkpoint: Whether this replica provides the checkpoint directory's initial files.
        edited_inputs: The entries of the plan's `editors` whose artifacts have changed.
        unmet_uv_version: The project's `required-version` and the version of the uv that ran, if they conflict.
    """

    def __init__(self, plan: Plan, env: dict[str, str], daemon: DaemonLink) -> None:
        self.plan = plan
        self.env = env
        self.daemon = daemon
        self.directory = plan["directory"] and os.path.realpath(plan["directory"])
        self.s3_python = ""
        self.copies: dict[str, tuple[int, ...]] = {}
        self.checkpoint: CheckpointLink | None = None
        self.fills_checkpoint = False
        self.edited_inputs: dict[str, str] = {}
        self.unmet_uv_version: tuple[str, str] | None = None

    @property
    def rank(self) -> int:
        """The replica's rank, counted from the lead rank. In the wrapper, "rank 0" always means this number.

        With gang roles, only the lead role has artifacts, so the wrapper treats it as the gang that stores them.
        """
        return int(self.env["FFD_RANK"]) - self.plan.get("lead_rank", 0)

    def temporary_path(self, name: str) -> str:
        os.makedirs(self.plan["scratch"], mode=0o700, exist_ok=True)
        return os.path.join(self.plan["scratch"], name)

    def remove_copies(self) -> None:
        """Delete the unchanged copies, their bytecode, and the directories that this leaves empty."""
        directories = set()
        for path, original in self.copies.items():
            with suppress(OSError):
                parent = os.path.dirname(path)  # The program may have moved it elsewhere and left a link.
                if signature(path) == original and os.path.realpath(parent) == parent:
                    os.unlink(path)
                    directories.add(parent)
        for directory in sorted(directories, key=len, reverse=True):
            shutil.rmtree(os.path.join(directory, "__pycache__"), ignore_errors=True)
            with suppress(OSError):
                while directory.startswith(f"{self.directory}/"):
                    os.rmdir(directory)
                    directory = os.path.dirname(directory)


def signature(path: str) -> tuple[int, ...]:
    status = os.lstat(path)
    return status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns


def signatures(root: str) -> dict[str, tuple[int, ...]]:
    """Return the signature of a file, or of each file and link in a directory."""
    if os.path.islink(root) or not os.path.isdir(root):
        return {root: signature(root)} if os.path.lexists(root) else {}
    return {path: value for name in os.listdir(root) for path, value in signatures(os.path.join(root, name)).items()}


def merge(source: str, target: str) -> Iterator[tuple[str, str]]:
    """Move a file or tree to `target`. Leave the files whose place is taken, and yield each with that place."""
    if not os.path.lexists(target):
        os.makedirs(os.path.dirname(target), exist_ok=True)
        os.rename(source, target)
    elif all(os.path.isdir(path) and not os.path.islink(path) for path in (source, target)):
        for name in sorted(os.listdir(source)):
            yield from merge(os.path.join(source, name), os.path.join(target, name))
    else:
        yield source, target


# ------------------------------------------------------------------------------------------------------------- steps


def unpack_code(setup: Setup) -> None:
    if not setup.plan["code"]:
        return
    setup.daemon.phase("unpacking the code")
    with failing_as("cannot unpack the code snapshot"):
        tree = setup.temporary_path("code")
        os.mkdir(tree)
        names = unpack(setup.daemon.blobs.get(setup.plan["code"]), tree)
        setup.copies.update((f"{setup.directory}/{name}", signature(f"{tree}/{name}")) for name in names)
        for _, taken in merge(tree, setup.directory):
            setup.copies.pop(taken, None)
        roots = snapshot_entries(setup.directory, setup.temporary_path)
    setup.env["PYTHONPATH"] = os.pathsep.join(filter(None, (*roots, setup.env.get("PYTHONPATH"))))


def provide_python(setup: Setup) -> None:
    if python := setup.plan["python"]:
        from ffd._runner.python_env.setup import set_up_python

        set_up_python(setup, python)


def enter_directory(setup: Setup) -> None:
    workdir = setup.plan["workdir"]
    with failing_as("cannot create the working directory"):
        if setup.directory and not os.path.isabs(workdir):
            os.makedirs(os.path.join(setup.directory, workdir), exist_ok=True)
            os.chdir(os.path.join(setup.directory, workdir))
        elif not workdir and setup.plan["shared"] is not None and not os.access(".", os.W_OK):
            os.chdir(setup.env["HOME"])  # In most images, only root can write to the working directory.
    setup.env["PWD"] = os.getcwd()


def prepare_s3(setup: Setup) -> None:
    """Check the task's S3 keys and install obstore now, so that neither fails after the program has run."""
    uris = (uri for value in setup.plan["inputs"].values() for uri in ([value] if isinstance(value, str) else value))
    has_destinations = any(destination for _, destination in setup.plan["stored"].values())
    if has_destinations or any(uri.startswith(transfers.S3) for uri in uris):
        from ffd._runner.python_env.setup import tool_python

        with failing_as("cannot use S3"):
            transfers.s3_config(setup.env, needs_keys=has_destinations)
        setup.s3_python = tool_python(setup, transfers.REQUIREMENTS, transfers.PYTHON_VERSIONS)
    buckets = {uri.split("/")[2]: (name, uri) for name, (_, uri) in setup.plan["stored"].items() if uri}
    for name, uri in buckets.values() if setup.rank == 0 else ():
        with failing_as(f"artifact {name} could not be copied to {uri}"):
            transfers.run_copier(setup.s3_python, setup.env, {"uri": uri, "retry_s": _ACCESS_CHECK_S}, is_upload=False)


def fetch_inputs(setup: Setup) -> None:
    uris: dict[str, str] = {}
    for path, value in setup.plan["inputs"].items():
        if setup.checkpoint and not setup.fills_checkpoint and is_inside(_place_of(path), setup.checkpoint.path):
            continue
        if isinstance(value, str):
            uris[path] = value
            continue
        with failing_as(f"cannot create the input {path}"):
            _clear(setup, path)
            os.mkdir(path)
        uris.update((f"{path}/{index}", uri) for index, uri in enumerate(value))
    for number, (path, uri) in enumerate(uris.items(), start=1):
        setup.daemon.phase(f"fetching input {number} of {len(uris)}: {path}")
        with failing_as(f"cannot fetch the input {path} from {uri}", missing_cause="input"):
            _clear(setup, path)
            if uri.startswith(transfers.S3):
                _fetch_from_s3(setup, uri, os.path.abspath(path))
            else:
                download(setup.daemon.blobs, parse_uri(uri)[1], path)
            setup.copies.update(signatures(os.path.abspath(path)))


def _fetch_from_s3(setup: Setup, uri: str, path: str) -> None:
    """Download an input, and verify it if it is an upstream task's artifact or a part of one."""
    checksums = setup.plan.get("checksums", {})
    prefixes = [uri[: index + 1] for index, character in enumerate(uri) if character == "/"]
    artifact = next((each for each in (uri, f"{uri}/", *reversed(prefixes)) if each in checksums), "")
    if artifact:
        editor = setup.plan.get("editors", {}).get(artifact, "")
        expected = [artifact, checksums[artifact], setup.env["FFD_WORKFLOW"], bool(editor)]
        request = {"uri": uri, "path": path, "artifact": expected}
        if transfers.run_copier(setup.s3_python, setup.env, request, is_upload=False).get("is_edited"):
            setup.edited_inputs[artifact] = editor
    else:
        transfers.copy(setup.s3_python, setup.env, uri, path, is_upload=False)


def _place_of(path: str) -> str:
    """Resolve the parents of a path. A link at the path itself is not followed, because an input replaces it."""
    return os.path.join(os.path.realpath(os.path.dirname(path)), os.path.basename(path))


def _clear(setup: Setup, path: str) -> None:
    """Make room for an input, by removing what the snapshot has at its path."""
    parent = os.path.realpath(os.path.dirname(path))
    if not f"{parent}/".startswith(f"{setup.directory}/"):
        raise StagingError(f"the input {path} would be outside the working directory, in {parent}")
    os.makedirs(parent, exist_ok=True)
    if os.path.isdir(path) and not os.path.islink(path):
        shutil.rmtree(path)
    elif os.path.lexists(path):
        os.unlink(path)


def _inspect_checkpoint(setup: Setup) -> None:
    """Find out whether the inputs below a relative `checkpoint.path` are needed."""
    if path := setup.plan.get("checkpoint"):
        link = CheckpointLink.at(path, setup.env["FFD_CHECKPOINT_DIR"])
        if any(is_inside(link.path, directory) for directory in setup.plan["shared"] or ()):
            return  # The path is on a volume, so it outlives the attempt as it is.
        setup.checkpoint = link
        with failing_as("cannot read the checkpoint directory"):
            setup.fills_checkpoint = setup.rank == 0 and not link.is_intact() and link.recover()


def _write_files(setup: Setup) -> None:
    for name, content in setup.plan.get("files", {}).items():
        with failing_as(f"files: cannot write {name}"):
            os.makedirs(os.path.dirname(name) or ".", exist_ok=True)
            with suppress(FileNotFoundError):
                os.unlink(name)  # The snapshot may have a link here.
            with open(name, "w", encoding="utf-8", newline="") as file:
                file.write(content)


def _link_checkpoint(setup: Setup) -> None:
    if setup.checkpoint is None:
        return
    path, phase = setup.plan["checkpoint"], {"rank": 0, "phase": "filling the checkpoint directory"}
    link = setup.checkpoint = CheckpointLink.at(path, setup.checkpoint.directory)  # An input may have replaced a link.
    try:
        with failing_as(f"cannot set up the checkpoint directory {path}"):
            link.create(setup.fills_checkpoint, setup.env["FFD_ATTEMPT"], lambda: setup.daemon.post("phase", phase))
    except StagingError as error:
        if setup.directory:
            raise
        setup.checkpoint = None  # An image's directory may be read-only, and the program can use the variable instead.
        notice(f"{error}; only the files in $FFD_CHECKPOINT_DIR outlive this attempt")
    if setup.rank and "service" not in setup.plan:  # The gang waits for a service, so it must start first.
        setup.daemon.wait_for_gang("ready")  # Rank 0 may still be moving files, such as the program itself.


def _copy_original_checkpoint(setup: Setup) -> None:
    if shell := setup.plan.get("shell"):
        from ffd._runner.shell.setup import provide_checkpoint

        provide_checkpoint(setup, shell)


def _provide_shell(setup: Setup) -> None:
    if shell := setup.plan.get("shell"):
        from ffd._runner.shell.setup import provide_commands

        provide_commands(setup, shell)


STEPS: tuple[Callable[[Setup], None], ...] = (
    unpack_code,
    provide_python,
    enter_directory,
    prepare_s3,
    _copy_original_checkpoint,
    _inspect_checkpoint,
    fetch_inputs,
    _write_files,
    _link_checkpoint,
    _provide_shell,
)
