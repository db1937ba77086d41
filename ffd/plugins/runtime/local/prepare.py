"""What one replica needs before it can start: its files, its environment, its command.

    <root>/<workflow>/<task>.<item>.<attempt>      AttemptId.path(); `own` below begins with it
        .log .output .stop .script .with.json .work/ .record
        /                                          the attempt's directory, only where it is needed:
            <rank>.log ...                         the same of the other replicas of a gang
            port                                   of a gang
            <rank>.checkpoint.json                 spool of the SDK, which makes the directory for it
    <root>/<workflow>/<task>.<item>.checkpoint/    shared by all attempts of the item; `.checkpoint.2` by those after
                                                   the second, when a retry made the task start over then
    <root>/<workflow>/run/                         shared by all tasks of the workflow

Few files on purpose: making one can cost as much as starting a process. Called by `local`. Never here:
starting anything, or what becomes of it. Raises Unstartable when the user must change something, OSError when the
machine is at fault; both leave nothing that has to be cleaned up.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path

import msgspec

from ffd.contexts import user_path
from ffd.core.effects import Launch
from ffd.core.model import AttemptId
from ffd.core.spec import WHOLE_MILLIS
from ffd.plugins.runtime.artifacts import registering
from ffd.plugins.runtime.launch import SHELL_WAITS, Unstartable, grace_env
from ffd.plugins.runtime.local import gang_env
from ffd.plugins.runtime.local.directory_pool import Folders
from ffd.plugins.runtime.local.machine import Devices
from ffd.plugins.runtime.local.processes import MARK
from ffd.plugins.runtime.local.sdk_copy import SdkCopy

# What a task inherits from the daemon's own environment. Everything else is kept from it: secrets do not leak.
INHERITED = (
    "HOME", "LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "PYTHONPATH", "SHELL", "TERM", "TMPDIR",
    "TZ", "USER", "VIRTUAL_ENV",
)  # fmt: skip
BASH = shutil.which("bash")
SHELL_COMMAND = (BASH, "-euo", "pipefail") if BASH else ("/bin/sh", "-eu")
RUN = "run"  # no task's file is called so: those have dots
STOP = ".stop"  # file where the notice to stop will stand; its path is the replica's mark (processes.MARK)
PACKAGE = str(Path(__file__).parents[3])  # `ffd` itself
SDK_FOLDER = "sdk"  # the directory of the symlink that `link_sdk` maintains


class Prepared(msgspec.Struct, frozen=True):
    """Ready to be started. `program` is an absolute path; `argv` as the document has it, from the name on. `adopts`: it
    becomes the parent of its orphans, so that not one is missed at its end (`warden`)."""

    program: str
    argv: tuple[str, ...]
    cwd: str
    env: dict[str, str]
    log: str
    adopts: bool = False


def replica_path(root: str, attempt: AttemptId, rank: int) -> str:
    """What the names of all files of a replica begin with."""
    return f"{root}/{attempt.replica_path(rank)}"


class HostContext(msgspec.Struct):
    """What all replicas share: where their files are made, what they inherit of our environment, and what the driver
    calls the GPUs (known once the inventory of this machine was taken)."""

    folders: Folders
    inherited: dict[str, str] = {}
    devices: Devices = Devices()
    secrets_dir: Path | None = None
    sdk: SdkCopy = msgspec.field(default_factory=SdkCopy)


def inherited() -> dict[str, str]:
    """What tasks get of the environment of this process. What Python prints must be in the log when it is printed: a
    program that is killed takes along what it still holds. SPT_NOENV: what sets the title of a Python process (Ray and
    vLLM do) must not write over its environment, where its mark is."""
    return {
        "PYTHONUNBUFFERED": "1",
        "SPT_NOENV": "1",
        **{name: os.environ[name] for name in INHERITED if name in os.environ},
    }


def prepare(here: HostContext, order: Launch, rank: int, env: dict[str, str], leader_record: str) -> Prepared:
    """Make the directories and files of one replica. Idempotent. `leader_record`: the record of rank 0."""
    folders = here.folders
    own = replica_path(folders.root, order.attempt, rank)
    _check_volumes(order)
    folders.make(os.path.dirname(own))
    variables = here.inherited | grace_env(order) | _extended(order.env, here.inherited) | order.identity() | env
    for name, secret in order.secrets.items():
        variables[name] = _secret(here.secrets_dir, secret)
    _add_own(variables, here, order, rank, own)
    cwd = _working_directory(folders, order, own)
    if order.files:
        _write_files(order.files, cwd)
    command = _command(order, rank, here, own, variables, leader_record)
    if not command or any("\0" in word for word in command):
        raise Unstartable("the command holds a NUL" if command else "there is no command to run")
    program = _program(command[0], cwd, variables)
    if order.launcher == "torchrun" and order.script:
        _program("torchrun", cwd, variables)
    artifacts = order.artifacts()
    if artifacts:
        command = registering((program, *command[1:]), artifacts, order.idle_ms)
        program = command[0]
    return Prepared(program, command, cwd, variables, f"{own}.log", order.resources.has_gpus)


# ------------------------------------------------------------------------------------------------------------ files


def _extended(env: dict[str, str], inherited: dict[str, str]) -> dict[str, str]:
    """The task's variables. `$PATH` or `${PATH}` in the value of PATH is what PATH was, and so for each name."""
    found = dict(env)
    for name, value in env.items():
        if "$" in value:
            own = re.compile(rf"\$({re.escape(name)}\b|{{{re.escape(name)}}})")
            found[name] = inherited.get(name, "").join(own.sub("\0", value).split("\0"))
    return found


def _working_directory(folders: Folders, order: Launch, own: str) -> str:
    """`workdir`, relative to where the workflow was submitted; else that place; else a scratch directory."""
    base = order.base_dir
    if not base and not os.path.isabs(order.workdir):
        base = f"{own}.work"
        folders.make(base)
        if not order.workdir:
            return base
    cwd = os.path.join(base, order.workdir) if order.workdir else base
    if not os.path.isdir(cwd):
        raise Unstartable(f"the working directory {cwd} does not exist on this machine")
    return cwd


def _check_volumes(order: Launch) -> None:
    """Nothing is mounted here: the machine has the data where the task looks for it, or the task must not start."""
    for volume in order.volumes:
        if not os.path.isdir(volume.mount):
            claim = f"{volume.claim}/{volume.sub_path}" if volume.sub_path else volume.claim
            raise Unstartable(
                f"this machine has no directory {volume.mount}: make it, or a link, for the volume {claim}"
            )


def _secret(folder: Path | None, name: str) -> str:
    """Read at each start: it may be another one by then. A line's end belongs to the editor, not to the secret."""
    path = (folder or user_path().with_name("secrets")) / name
    try:
        return path.read_text().removesuffix("\n")
    except FileNotFoundError:
        raise Unstartable(f"there is no secret {name}: write its value into {path}") from None
    except (OSError, UnicodeDecodeError) as error:
        why = getattr(error, "strerror", "it is no text")
        raise Unstartable(f"the secret {name} cannot be read from {path}: {why}") from None


def _write_files(files: dict[str, str], cwd: str) -> None:
    """Each whole or not at all: replicas of a gang may share the directory."""
    inside = os.path.realpath(cwd)
    for name, content in files.items():
        path = os.path.join(inside, name)
        folder = os.path.realpath(os.path.dirname(path))
        if os.path.isabs(name) or os.path.commonpath((inside, folder)) != inside or name.endswith(("/", "..")):
            raise Unstartable(f"files: {name} is not inside the working directory")
        try:
            os.makedirs(folder, exist_ok=True)
            _write(path, content)
        except (FileExistsError, IsADirectoryError, NotADirectoryError) as error:
            raise Unstartable(f"files: {name} cannot be written: {error.strerror}") from None


def _write(path: str, content: str | bytes) -> None:
    draft = f"{path}.{os.getpid()}.new"
    with open(draft, "wb") as file:
        file.write(content if isinstance(content, bytes) else content.encode())
    try:
        os.replace(draft, path)
    except OSError:
        os.unlink(draft)
        raise


# ---------------------------------------------------------------------------------------------------------- command


def _command(
    order: Launch, rank: int, here: HostContext, own: str, env: dict[str, str], leader_record: str
) -> tuple[str, ...]:
    if order.script:
        command = _script(order, own)
    elif order.function:
        command = _call(order, here, own, env)
    else:
        command = ("torchrun", *order.argv) if order.launcher == "torchrun" else order.argv
    if order.launcher == "mpi":
        return gang_env.mpi_command(command, rank, env["WORLD_SIZE"], leader_record)
    return command


def _script(order: Launch, own: str) -> tuple[str, ...]:
    """From a file, never as an argument: anybody may read arguments. Under torchrun the script starts with its
    arguments: `run: train.py --steps 5`."""
    path = f"{own}.script"
    script = f"torchrun {order.script.lstrip()}" if order.launcher == "torchrun" else order.script
    _write(path, SHELL_WAITS + script)
    return (*SHELL_COMMAND, path)


def link_sdk(root: str) -> None:
    """Maintain the symlink through which `call` tasks started by ffd 0.1 import the SDK. New tasks use `SdkCopy`.

    A working link is left unchanged, because it may point to the environment that those tasks started with."""
    link = f"{root}/{SDK_FOLDER}/ffd"
    os.makedirs(os.path.dirname(link), mode=0o700, exist_ok=True)
    if not os.path.exists(f"{link}/__init__.py"):
        draft = f"{link}.{os.getpid()}"
        os.symlink(PACKAGE, draft)
        os.replace(draft, link)


def _call(order: Launch, here: HostContext, own: str, env: dict[str, str]) -> tuple[str, ...]:
    """The first python3 on the task's PATH runs it, as it would run a script."""
    env["FFD_WITH_FILE"] = f"{own}.with.json"
    env["FFD_OUTPUT_NAMES"] = ",".join(order.outputs)
    _write(env["FFD_WITH_FILE"], msgspec.json.encode(order.with_))
    python = "torchrun" if order.launcher == "torchrun" else "python3"
    return (python, f"{here.sdk.install(here.folders.root)}/sdk/start.py", order.function)


def _program(name: str, cwd: str, env: dict[str, str]) -> str:
    """The absolute path of a program, as the command's own environment finds it. One that is not there is refused
    before anything starts."""
    if "/" in name:
        path = os.path.join(cwd, name)
        if os.path.isfile(path) and os.access(path, os.X_OK):
            return path
        problem = "cannot be executed" if os.path.exists(path) else "does not exist"
        raise Unstartable(f"the command {name} {problem} (looked for in {cwd})")
    folders = env.get("PATH", os.defpath).split(os.pathsep)
    found = shutil.which(name, path=os.pathsep.join(os.path.join(cwd, folder) for folder in folders))
    if found is None:
        raise Unstartable(f"there is no command {name} on the PATH of the task")
    return found


# ------------------------------------------------------------------------------------------------------ environment


def _add_own(found: dict[str, str], here: HostContext, order: Launch, rank: int, own: str) -> None:
    """What belongs to this replica. It wins over what is inherited, what the document says, and what the core and the
    shell add, which win over each other in this order."""
    folders = here.folders
    folder = f"{folders.root}/{order.attempt.path()}"
    found["FFD_RANK"] = str(rank)
    found["FFD_OUTPUT"] = f"{own}.output"
    found["FFD_CHECKPOINT_DIR"] = order.checkpoint_path or _checkpoint_folder(folders, order)
    found["FFD_RUN_DIR"] = f"{folders.root}/{order.attempt.workflow}/{RUN}"
    folders.make(found["FFD_RUN_DIR"])
    found["FFD_SPOOL_DIR"] = folder
    found[MARK] = f"{own}{STOP}"
    ask = order.resources
    if ask.gpu_count or ask.mig_count:
        places = (
            order.places if order.launcher == "mpi" else order.places[rank : rank + 1]
        )  # mpirun starts all in rank 0
        names = [name for place in places for name in here.devices.visible(place, ask.mig_profile).split(",")]
        found["CUDA_VISIBLE_DEVICES"] = ",".join(dict.fromkeys(names))  # pretend nodes share those of this machine
    if ask.gpu_count and ask.gpu_millis < WHOLE_MILLIS:
        found["FFD_GPU_FRACTION"] = f"{ask.gpu_millis / WHOLE_MILLIS:g}"
    if len(order.places) > 1 or order.launcher != "none":
        folders.make(folder)
        found.update(gang_env.variables(order, rank, folder))
    for name, value in found.items():
        if "\0" in value or "\0" in name:
            raise Unstartable(f"the variable {name!r} holds a NUL, which no environment can")


def _checkpoint_folder(folders: Folders, order: Launch) -> str:
    """Of all attempts of the item since it started over. Made only for who declares `checkpoint`."""
    attempt = order.attempt
    since = f".{order.forgotten_count}" if order.forgotten_count else ""
    path = f"{folders.root}/{attempt.workflow}/{attempt.task}.{attempt.item}.checkpoint{since}"
    if order.keeps_checkpoint:
        folders.make(path)
    return path
