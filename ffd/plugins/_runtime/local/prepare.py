"""Prepare a replica's files, environment and command before it starts.

    <root>/<workflow>/<task>.<item>.<attempt>      path prefix of rank 0's files (`AttemptId.path()`)
        .log .output .stop .script .with.json .files .work/ .staging/ .record
        /                                          attempt directory, created only when needed
            <rank>.log ...                         the same files for the other ranks of a gang
            port                                   the gang's rendezvous port
            <rank>.checkpoint.json                 spool file of the SDK, which creates the directory if needed
    <root>/<workflow>/<task>.<item>.checkpoint/    shared by all attempts of the item
    <root>/<workflow>/<task>.<item>.checkpoint.2/  used instead if a retry discarded the checkpoints after attempt 2
    <root>/ports/                                  the ports of gangs with roles (`reserved_ports`)
    <root>/<workflow>/run/                         shared by all tasks of the workflow

The layout uses few files because creating a file can be as slow as starting a process.

Preparation raises Unstartable for problems that the user must fix, OSError for machine problems, and FileInUse if the
replica must wait. Whether or not the replica starts, the caller must later release its `files` (`SharedFiles.release`).

A `prefix` argument is the path prefix of one replica's files, and `<prefix>.work` is its *scratch directory*. `order`
and `launch` both name the launch request. Its `staging` field is set if the task needs the task wrapper. `image` is the
replica's container, or None if it runs on the host.
"""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from collections.abc import Mapping
from functools import cached_property
from pathlib import Path

import msgspec
from msgspec.structs import replace

from ffd._portable.checkpoint_dir import KEPT_SUFFIX, CheckpointLink, can_link
from ffd.core.effects import Launch, Staging
from ffd.core.model import AttemptId
from ffd.core.spec import _IMAGE_ID, _INHERIT_ENV, SCHEME, WHOLE_MILLIS
from ffd.errors import Refusal
from ffd.plugins import checksums
from ffd.plugins._runtime.gang_roles import HEAD_LAUNCHERS, port_count, replica_ranks
from ffd.plugins._runtime.launch import SHELL_WAITS, Unstartable, grace_env
from ffd.plugins._runtime.launcher_command import under_launcher
from ffd.plugins._runtime.local import container, gang_env, mask_secrets
from ffd.plugins._runtime.local.container import IMAGE_VALUE, Container
from ffd.plugins._runtime.local.directory_pool import DirectoryPool
from ffd.plugins._runtime.local.environment import install_srun, sbatch_variables, whole_environment
from ffd.plugins._runtime.local.images import Images
from ffd.plugins._runtime.local.inline_files import SharedFiles, resolve_paths, write_atomically, write_file
from ffd.plugins._runtime.local.machine import Devices
from ffd.plugins._runtime.local.processes import MARK
from ffd.plugins._runtime.local.program_lookup import find_task_program
from ffd.plugins._runtime.local.reserved_ports import ReservedPorts
from ffd.plugins._runtime.local.sdk_copy import SdkCopy
from ffd.plugins._runtime.local.secret_files import read_secret
from ffd.plugins._runtime.local.unrecorded_files import note_unrecorded_period
from ffd.plugins._runtime.shell_wrapper.artifact_shell import FINGERPRINT_BY_STAT
from ffd.plugins._runtime.shell_wrapper.artifacts import (
    WrapperOptions,
    declared_places,
    sdk_check_env,
    wrap_with_artifacts,
    writing_ranks,
)
from ffd.plugins._runtime.shell_wrapper.run_dir_check import run_dir_check
from ffd.plugins._runtime.staging import sharing_plan, wrap
from ffd.plugins._support import tenant_policy
from ffd.plugins._support.python_envs import ENVS_BYTES, INPUTS_BYTES, PythonSettings, local_host, uv_program

# The variables that every task inherits. The others may be secret, so they need `inherit_env`.
INHERITED = (
    "HOME", "LANG", "LC_ALL", "LC_CTYPE", "LD_LIBRARY_PATH", "LOGNAME", "PATH", "PYTHONPATH", "SHELL", "TERM", "TMPDIR",
    "TZ", "USER", "VIRTUAL_ENV",
)  # fmt: skip
BASH = shutil.which("bash")
SHELL_COMMAND = (BASH, "-euo", "pipefail") if BASH else ("/bin/sh", "-eu")
RUN = "run"  # This cannot collide with task files, whose names always contain dots.
STOP = ".stop"  # Suffix of the file that announces a stop. Its path is also the replica's marker (`processes.MARK`).
PACKAGE = str(Path(__file__).parents[3])  # The directory of the `ffd` package.
CHECKSUMS_DIR = "checksums"  # The directory of the records that `checksums` describes.
FINGERPRINT = f'{shlex.join((sys.executable, "-I", "-S", checksums.__file__))} "$1"'
_TRUNCATIONS = shlex.join((sys.executable, "-I", "-S", f"{PACKAGE}/_runner/artifacts/truncations.py"))
SDK_FOLDER = "sdk"  # The directory of the symlink that `link_sdk` maintains.


class Prepared(msgspec.Struct, frozen=True):
    """The parameters for starting a replica's process. The field names are part of the supervisor protocol.

    Attributes:
        program: The absolute path of the executable.
        argv: The command line, including the command name as written in the workflow file.
        log: The path of the file that receives stdout and stderr.
        adopts: Whether the process adopts its orphaned descendants (as a child subreaper), so that all of them can be
            found when it exits.
    """

    program: str
    argv: tuple[str, ...]
    cwd: str
    env: dict[str, str]
    log: str
    adopts: bool = False


def replica_path(root: str, attempt: AttemptId, rank: int) -> str:
    """Return the path prefix shared by all of a replica's files."""
    return f"{root}/{attempt.replica_path(rank)}"


class HostContext(msgspec.Struct, dict=True):
    """The machine-wide state needed to prepare replicas.

    Attributes:
        folders: The pool that provides the replicas' directories.
        inherited: The environment variables that tasks inherit from the daemon.
        devices: The GPU UUIDs, which are known once the machine's hardware has been detected.
        secrets_dir: The directory that holds the secret files, or None for the default directory.
        sdk: The SDK copy that `call` tasks import.
        secrets: The patterns of the secret files that workflows may use.
        images: The images that Apptainer runs, or None if `image` is ignored.
        credential_variables: The daemon's variables that even `inherit_env` withholds.
        is_in_slurm: Whether replicas run in a Slurm job, where every task gets ffd's `srun`.
    """

    folders: DirectoryPool
    inherited: dict[str, str] = {}
    devices: Devices = Devices()
    secrets_dir: Path | None = None
    sdk: SdkCopy = msgspec.field(default_factory=SdkCopy)
    python: PythonSettings = PythonSettings()
    envs_bytes: int = ENVS_BYTES
    secrets: tuple[str, ...] = ("*",)
    images: Images | None = None
    credential_variables: tuple[str, ...] = ()
    is_in_slurm: bool = False
    inputs_bytes: int = INPUTS_BYTES

    @cached_property
    def shared_files(self) -> SharedFiles:
        """The `files` that replicas were given in shared directories."""
        return SharedFiles(self.folders.root)

    @cached_property
    def ports(self) -> ReservedPorts:
        """The ports of the gangs that have roles."""
        return ReservedPorts(self.folders.root)

    def _environ(self, launch: Launch) -> Mapping[str, str]:
        """Return the environment from which a task inherits."""
        return launch.submitter_env or os.environ

    def _runs_all_ranks(self, launch: Launch) -> bool:
        """Return whether the gang's first replica starts the processes of the other replicas too."""
        return launch.launcher == "mpi"

    def _gang_variables(self, launch: Launch, rank: int, directory: str) -> dict[str, str]:
        """Return the variables with which a gang's replicas find each other. Reserve ports if the gang has roles.

        `directory` is the attempt's directory, which all of its replicas share.
        """
        ports = self.ports.assign(launch.attempt, port_count(launch)) if launch.roles else ()
        return gang_env.variables(launch, rank, directory, ports)

    def _with_temporary_dirs(self, launch: Launch, rank: int, inherited: dict[str, str]) -> dict[str, str]:
        """Return `inherited` unchanged. A subclass can add variables for the attempt's own temporary directories."""
        return inherited

    def _envs_dir(self) -> str:
        """Return the directory that caches the tasks' Python environments."""
        return f"{os.path.dirname(self.folders.root)}/envs"

    def _inputs_dir(self) -> str:
        """Return the directory that caches the inputs that tasks share."""
        return self._envs_dir()


def inherited() -> dict[str, str]:
    """Return the base environment for tasks, including the variables that they inherit from the daemon.

    PYTHONUNBUFFERED prevents the loss of buffered output when a program is killed. SPT_NOENV stops setproctitle, which
    Ray and vLLM use, from overwriting the replica's marker in the process environment.
    """
    return {
        "PYTHONUNBUFFERED": "1",
        "SPT_NOENV": "1",
        **{name: os.environ[name] for name in INHERITED if name in os.environ},
    }


def prepare(here: HostContext, order: Launch, rank: int, env: dict[str, str], leader_record: str) -> Prepared:
    """Create a replica's directories and files, and return the parameters for starting its process.

    This function is idempotent.

    Args:
        here: The state shared by all replicas on this machine.
        order: The attempt's launch request, from `Launch.for_rank`.
        rank: The replica's index in its gang.
        env: Extra environment variables, which hold the task's credentials.
        leader_record: The path of rank 0's record (status) file. The other ranks of an MPI gang use it to wait for
            rank 0 to exit.
    """
    pool = here.folders
    prefix = replica_path(pool.root, order.attempt, rank)
    if order.checkpoint_in_run_dir:
        path = order._expanded_checkpoint_path(run_dir_of(pool.root, order))
        order = replace(order, checkpoint_path=path, checkpoint_in_run_dir=False)
    _check_volumes(order)
    pool.make(prefix.rpartition("/")[0])

    inherits_env = order.env.get(_INHERIT_ENV) == "1"
    base = _inherited_by(here, order)
    base = here._with_temporary_dirs(order, rank, base)
    image = _container(here, order, rank, base)
    variables = _task_variables(order, base, image)
    variables |= env
    if inherits_env or here.is_in_slurm:
        _add_srun_to_path(variables, pool.root, image)
    if order.secrets:
        variables |= _secret_variables(here, order)
    _add_replica_env(variables, here, order, rank, prefix)
    here.sdk.add_loader(pool.root, order, variables, has_image=bool(image))
    here.sdk.add_stack_hook(pool.root, order, variables)

    # The program runs in `cwd`. The outermost process starts in `host_cwd`, which must exist on this machine.
    if image and _is_workdir_in_image(order):
        cwd = order.workdir
        host_cwd = "/"
    else:
        cwd = _working_directory(pool, order, prefix)
        host_cwd = cwd
    if inherits_env:
        variables = sbatch_variables(cwd, order.resources.cpu_millis) | variables
    checkpoint_link = ""
    if order.checkpoint_path and _is_scratch(cwd, prefix) and _is_relative(order.checkpoint_path):
        checkpoint_link = _redirect_checkpoints(pool, order, variables)
    if order.files or order.roles:
        _provide_files(here, order, prefix, cwd)
    # With `code` or `inputs` (`is_private`), the task wrapper adds those files first and then creates the link.
    is_linked_by_wrapper = order.staging and order.staging.is_private
    if checkpoint_link and not is_linked_by_wrapper:
        _link_checkpoint(order, os.path.join(cwd, checkpoint_link), variables["FFD_CHECKPOINT_DIR"])

    command = _command(order, rank, here, prefix, variables, leader_record, image)
    if not command:
        raise Unstartable("the task has no command to run")
    if "\0" in "".join(command):
        raise Unstartable("the command contains a NUL character")
    program, command, variables = _add_wrappers(
        here, order, command, variables, rank=rank, prefix=prefix, cwd=cwd, checkpoint=checkpoint_link, image=image
    )
    # A GPU task adopts its orphaned descendants, so that all processes that may hold a GPU can be found.
    return Prepared(program, command, cwd=host_cwd, env=variables, log=f"{prefix}.log", adopts=order.resources.has_gpus)


def _add_wrappers(
    here: HostContext,
    order: Launch,
    command: tuple[str, ...],
    variables: dict[str, str],
    *,
    rank: int,
    prefix: str,
    cwd: str,
    checkpoint: str,
    image: Container | None,
) -> tuple[str, tuple[str, ...], dict[str, str]]:
    """Wrap a task's command, and return the executable, arguments and environment of the outermost process.

    Each layer is added only if the task needs it:

        secret masking -> container -> task wrapper -> artifact checks -> command

    This also adds the wrappers' settings to `variables`. `checkpoint` is the relative path that the task wrapper
    must link to the checkpoint directory, or "".
    """
    pool = here.folders
    if order.staging or image:
        # The program may come from the image, or from code or a Python environment that does not exist yet.
        program = command[0]
    else:
        program = find_task_program(order, command[0], cwd, variables)
    artifact_places = declared_places(order)
    if artifact_places or order.inputs or order.upstream_artifacts or order.upstream_run_dirs:
        options = _wrapper_options(pool.root, order, image)
        variables |= sdk_check_env(order, None, options)  # None means that all directories outlive the task.
        command = wrap_with_artifacts((program, *command[1:]), artifact_places, order.idle_ms, options=options)
        inherits_env = order.env.get(_INHERIT_ENV) == "1"
        if inherits_env and BASH and not image:  # Other shells drop exported functions, such as `module`.
            command = (BASH, "--posix", *command[1:])
        program = command[0]
    if order.staging:
        command = _in_task_wrapper(here, order, rank, prefix, command, variables, checkpoint, image)
        program = command[0]
    if image:
        caches = _create_cache_dirs(here)
        command, variables = image.wrap(command, cwd, variables, (pool.root, *caches, uv_program()))
        program = command[0]
    if order.secrets and order.confidential_secrets():
        command = (sys.executable, "-I", "-S", mask_secrets.__file__, program, *command)
        program = command[0]
    return program, command, variables


def _create_cache_dirs(host: HostContext) -> tuple[str, str]:
    """Create and return the cache directories for Python environments and inputs, which a container mounts."""
    caches = (host._envs_dir(), host._inputs_dir())
    for cache in caches:
        os.makedirs(cache, mode=0o700, exist_ok=True)
    return caches


def _task_variables(launch: Launch, inherited: dict[str, str], image: Container | None) -> dict[str, str]:
    """Combine a task's inherited variables, its `env` and its IDs. A container inherits from its image instead."""
    variables: dict[str, str] = {}
    if image:
        # In `PATH=/opt/bin:$PATH`, `$PATH` becomes a placeholder that the container replaces with the image's value.
        declared = expand_self_references(launch, dict.fromkeys(launch.env, IMAGE_VALUE))
    else:
        declared = expand_self_references(launch, inherited)
        variables |= inherited
    variables |= grace_env(launch)
    variables |= declared
    variables |= launch.identity()
    return variables


def _add_srun_to_path(variables: dict[str, str], root: str, image: Container | None) -> None:
    """Put ffd's replacement for Slurm's `srun` first on the task's PATH, for scripts that were written for Slurm."""
    if image:
        shell = "/bin/sh"
        default_path = IMAGE_VALUE  # A placeholder for the image's own PATH.
    else:
        shell = BASH or "/bin/sh"
        default_path = os.defpath
    srun_dir = install_srun(root, shell)
    path = variables.get("PATH", default_path)
    variables["PATH"] = f"{srun_dir}:{path}"


def _inherited_by(host: HostContext, launch: Launch) -> dict[str, str]:
    """Return the variables that a task inherits: its submitter's if they are known, and otherwise the daemon's.

    Only basic variables such as PATH and HOME (`INHERITED`) are passed on, unless the task sets `inherit_env`.
    """
    environ = host._environ(launch)
    variables = host.inherited
    if launch.submitter_env:
        variables = {name: value for name, value in variables.items() if name not in INHERITED}
        variables |= {name: environ[name] for name in INHERITED if name in environ}
    if launch.env.get(_INHERIT_ENV) == "1":
        return variables | whole_environment(host.credential_variables, environ)
    return variables


def _container(host: HostContext, launch: Launch, rank: int, inherited: dict[str, str]) -> Container | None:
    """Return the replica's container, or None if it runs on the host.

    A replica runs on the host if its task has no image, containers are disabled, or it is an MPI rank that only waits.
    Raise Unstartable if containers were disabled after the task was submitted.
    """
    if not launch.image:
        return None
    if host.images is None:
        if _IMAGE_ID in launch.env:  # Containers were enabled at submission.
            raise Unstartable(
                "the task was submitted to run in its `image`, but this daemon runs no containers; "
                "set local.containers, or pass --containers to `ffd retry`"
            )
        return None
    # This raises if the image has not been pulled yet. Do it first, so that even MPI ranks that run nothing wait.
    image = Container(host.images, launch, inherited, host._environ(launch))
    if _only_waits(host, launch, rank):
        return None
    return image


def _only_waits(host: HostContext, launch: Launch, rank: int) -> bool:
    """Return whether a replica only waits, because the gang's first replica starts all processes, as with MPI."""
    return rank != replica_ranks(launch).start and host._runs_all_ranks(launch)


# ------------------------------------------------------------------------------------------------------------ files


def _secret_variables(here: HostContext, launch: Launch) -> dict[str, str]:
    """Return the task's secrets as environment variables.

    Access to secret files is checked again, because the settings may have changed since the submission.
    """
    files = launch.runtime_secrets()
    try:
        tenant_policy.check_secrets(files.values(), launch.project, here.secrets)
    except Refusal as error:
        raise Unstartable(error.message) from None
    values = {variable: read_secret(here.secrets_dir, name) for variable, name in files.items()}
    return {**values, **launch.secret_values, "FFD_SECRET_NAMES": ",".join(launch.confidential_secrets())}


def expand_self_references(launch: Launch, inherited: dict[str, str]) -> dict[str, str]:
    """Replace self-references in the task's variables with the inherited values, as in `PATH=/opt/bin:$PATH`.

    Both `$NAME` and `${NAME}` are expanded, but only in the value of NAME itself.
    """
    expanded = {}
    for name, value in launch.env.items():
        if "$" in value:
            inherited_value = inherited.get(name, "")
            value = inherited_value.join(launch.split_at_self_references(name))
        expanded[name] = value
    return expanded


def _is_workdir_in_image(launch: Launch) -> bool:
    """Return whether a container's `workdir` refers to a directory in its image instead of one on this machine."""
    if not launch.workdir.startswith("/") or launch.files:
        return False
    return not os.path.isdir(launch.workdir)


def _working_directory(pool: DirectoryPool, launch: Launch, prefix: str) -> str:
    """Return the replica's working directory.

    A relative or empty `workdir` is resolved against the directory from which the workflow was submitted. If there is
    no such directory in the launch request, a scratch directory is created and used instead. Raise Unstartable if the
    resulting directory does not exist.
    """
    base = launch.base_dir
    if not base and not launch.workdir.startswith("/"):
        base = f"{prefix}.work"
        pool.make(base)
        if not launch.workdir:
            return base
        if _is_scratch(os.path.join(base, launch.workdir), prefix):
            os.makedirs(os.path.join(base, launch.workdir), exist_ok=True)
    cwd = base
    if launch.workdir:
        cwd = os.path.join(base, launch.workdir)
    if not os.path.isdir(cwd):
        raise Unstartable(f"the working directory {cwd} does not exist on this machine")
    return cwd


def _check_volumes(launch: Launch) -> None:
    """Raise Unstartable unless every volume's mount path exists. The local runtime does not mount volumes."""
    for volume in launch.volumes:
        if not os.path.isdir(volume.mount):
            claim = volume.claim
            if volume.sub_path:
                claim += f"/{volume.sub_path}"
            raise Unstartable(
                f"the mount path {volume.mount} of volume {claim} is not a directory on this machine; "
                "create a directory or symlink at that path"
            )


def _is_scratch(path: str, prefix: str) -> bool:
    """Return whether `path` is in the replica's scratch directory, which no other attempt uses."""
    return f"{os.path.normpath(path)}/".startswith(f"{prefix}.work/")


def _is_relative(path: str) -> bool:
    """Return whether `path` is neither a URI nor an absolute path."""
    return not (SCHEME.match(path) or os.path.isabs(path))


def _redirect_checkpoints(pool: DirectoryPool, launch: Launch, env: dict[str, str]) -> str:
    """Set FFD_CHECKPOINT_DIR in `env` to a lasting directory, because the next attempt gets a new scratch directory.

    Return the task's own checkpoint path if it can be made a link to that directory, and otherwise "".
    """
    env["FFD_CHECKPOINT_DIR"] = _checkpoint_dir(pool, launch)
    if can_link(launch.checkpoint_path, launch.workdir):
        return launch.checkpoint_path
    return ""


def _link_checkpoint(launch: Launch, path: str, directory: str) -> None:
    """Replace `path` by a link to the checkpoint directory. Any `files` under `path` become the first checkpoint."""
    link = CheckpointLink.at(path, directory)
    try:
        # `recover` cleans up after a killed attempt, and returns whether the checkpoint directory is empty.
        needs_initial_content = os.path.isdir(path) and link.recover()
        link.create(needs_initial_content, str(launch.attempt.attempt))
    except Refusal as error:
        raise Unstartable(f"{error.message}; {error.hint}") from None


def _provide_files(host: HostContext, launch: Launch, prefix: str, cwd: str) -> None:
    """Write the task's `files`. Outside a scratch directory, coordinate with other replicas through `SharedFiles`."""
    if _is_scratch(cwd, prefix):
        for path, content in resolve_paths(launch.files, cwd).items():
            write_file(path, content, cwd)
        return
    if launch.roles:
        launch = replace(launch, files=files_of_all_roles(launch))
    if launch.files:
        host.shared_files.provide(launch, prefix, cwd)


def files_of_all_roles(launch: Launch) -> dict[str, str]:
    """Merge the `files` of all gang roles. A gang reserves them together, so that two gangs cannot deadlock."""
    files: dict[str, tuple[str, str]] = {}
    for role in launch.roles:
        for name, content in role.files.items():
            first_role, first_content = files.setdefault(os.path.normpath(name), (role.name, content))
            if content != first_content:
                raise Unstartable(
                    f"files: the gang roles {first_role} and {role.name} share a working directory on this machine, "
                    f"but have different content for {name}; give the two files different names"
                )
    return {name: content for name, (_, content) in files.items()}


# ---------------------------------------------------------------------------------------------------------- command


def _command(
    launch: Launch,
    rank: int,
    host: HostContext,
    prefix: str,
    env: dict[str, str],
    leader_record: str,
    image: Container | None,
) -> tuple[str, ...]:
    """Return the command that runs the task's script, function or argument list, under its launcher if it has one.

    This also writes the script or the function's arguments to a file. For a function, it adds variables to `env`.

    With MPI, the first rank starts all processes. The others watch its status file, `leader_record`, until it exits.
    """
    if launch.script:
        shell = container.SHELL_COMMAND if image else SHELL_COMMAND
        command = (*shell, _write_script(launch, prefix))
    elif launch.function:
        command = _function_command(launch, host, prefix, env)
    elif launch.launcher == "torchrun":
        command = ("torchrun", *launch.argv)
    else:
        command = launch.argv
    rank_in_role = rank - replica_ranks(launch).start
    if host._runs_all_ranks(launch):
        command = gang_env.mpi_command(command, rank_in_role, env["WORLD_SIZE"], leader_record)
        if rank_in_role == 0:
            return _with_launcher(host, launch, command, image, is_alone=True)
    elif launch.launcher in HEAD_LAUNCHERS and command:
        # The first replica runs the program, and the launcher lends it the other replicas' resources, as with Ray.
        return _with_launcher(host, launch, command, image, is_alone=False)
    return command


def _with_launcher(
    host: HostContext, launch: Launch, command: tuple[str, ...], image: Container | None, *, is_alone: bool
) -> tuple[str, ...]:
    """Return `command` wrapped in the task's launcher. `is_alone` means that no other replica runs the launcher."""
    sdk = os.path.dirname(host.sdk.install(host.folders.root))
    python = container.PYTHON if image else sys.executable
    return under_launcher(launch, command, python, sdk, is_alone=is_alone)


def _wrapper_options(root: str, launch: Launch, image: Container | None) -> WrapperOptions:
    """Return the options of the shell wrapper that checks the task's inputs and artifacts."""
    # This command detects which files the program empties, to tell overwriting from appending.
    truncation_watcher = ":"  # The shell command that does nothing.
    if sys.platform == "linux" and not image:
        truncation_watcher = _TRUNCATIONS
    return WrapperOptions(
        inputs=launch.inputs,
        records=f"{root}/{CHECKSUMS_DIR}",
        # The shell code that tells whether a file has changed since its checksum was saved in `records`.
        fingerprint=FINGERPRINT_BY_STAT if image else FINGERPRINT,
        ranks=writing_ranks(launch),
        gang_dir=f"{root}/{launch.attempt.path()}/ranks",
        watches_inputs=launch.watches_inputs,
        sharing_group=launch.sharing_group,
        items_dir=f"{root}/{launch.attempt.workflow}/items",
        truncations=truncation_watcher,
        is_script=bool(launch.script),
        run_dir_check=run_dir_check(launch, is_reported=True),
        has_roles=bool(launch.roles),
    )


def _in_task_wrapper(
    host: HostContext,
    launch: Launch,
    rank: int,
    prefix: str,
    command: tuple[str, ...],
    env: dict[str, str],
    checkpoint: str,
    image: Container | None,
) -> tuple[str, ...]:
    """Return the command that runs `command` in the task wrapper, and add the wrapper's instructions to `env`.

    `checkpoint` is the relative path that must be a link to the checkpoint directory, or "" if no link is needed.
    """
    assert launch.staging is not None
    if _only_waits(host, launch, rank):
        # This replica only waits, so the wrapper has nothing to fetch or store.
        launch = replace(launch, staging=Staging())
        checkpoint = ""
    assert launch.staging is not None
    has_scratch_dir = not launch.base_dir and not launch.workdir.startswith("/")
    directory = ""
    if launch.staging.is_private or has_scratch_dir:  # `is_private` means that the task has `code` or `inputs`.
        directory = f"{prefix}.work"
    # Only an `ffd shell` for an existing task has this setting, which names that task's checkpoint directory.
    original_checkpoint = launch._shell_setting("checkpoint_dir")
    if original_checkpoint:
        original_checkpoint = f"{host.folders.root}/{original_checkpoint}"
    python = container.PYTHON if image else sys.executable
    sdk = os.path.dirname(host.sdk.install(host.folders.root))
    image_id = image.identity if image else ""
    command, plan = wrap(
        launch,
        command,
        python,
        sdk,
        directory=directory,
        scratch=f"{prefix}.staging",
        shared=None,  # The replicas share all directories except `directory`.
        records=f"{host.folders.root}/{CHECKSUMS_DIR}",
        checkpoint=checkpoint,
        # With `checkpoint.each`, the wrapper keeps the checkpoints here for the tasks that read them.
        kept_dir=launch.staging.each and _checkpoint_dir(host.folders, launch) + KEPT_SUFFIX,
        original_checkpoint=original_checkpoint,
        python_host=local_host(host.python, host._envs_dir(), host.envs_bytes, image_id, host._environ(launch)),
        **sharing_plan(launch, host._inputs_dir(), host.inputs_bytes),
    )
    env |= plan
    return command


def _write_script(launch: Launch, prefix: str) -> str:
    """Write the task's script to a file and return its path.

    The script is not passed as an argument, because other users can read process arguments. With the torchrun launcher,
    `torchrun` is prepended to the script: `run: train.py --steps 5` runs `torchrun train.py --steps 5`.
    """
    path = f"{prefix}.script"
    script = launch.script
    if launch.launcher == "torchrun":
        script = f"torchrun {script.lstrip()}"
    # `SHELL_WAITS` is a trap that makes the shell wait for its foreground command after SIGTERM.
    write_atomically(path, (SHELL_WAITS + script).encode())
    return path


def link_sdk(root: str) -> None:
    """Create or repair the SDK symlink that Python function (`call`) tasks need if ffd 0.1 started them.

    New tasks use `SdkCopy` instead. A working link is left unchanged, because it may point to the Python environment
    that those older tasks started with.
    """
    # The link's age shows when ffd 0.1 used this directory, so save that period before the link changes.
    note_unrecorded_period(root)
    link = f"{root}/{SDK_FOLDER}/ffd"
    os.makedirs(os.path.dirname(link), mode=0o700, exist_ok=True)
    if not os.path.exists(f"{link}/__init__.py"):
        temp_path = f"{link}.{os.getpid()}"
        os.symlink(PACKAGE, temp_path)
        os.replace(temp_path, link)


def _function_command(launch: Launch, host: HostContext, prefix: str, env: dict[str, str]) -> tuple[str, ...]:
    """Return the command that runs a `call` task's Python function, after writing the function's arguments to a file.

    The command uses the first python3 on the task's PATH, as a script would, or torchrun if that is the launcher.
    """
    env["FFD_WITH_FILE"] = f"{prefix}.with.json"
    env["FFD_OUTPUT_NAMES"] = ",".join(launch.outputs)
    write_atomically(env["FFD_WITH_FILE"], msgspec.json.encode(launch.with_))
    python = "torchrun" if launch.launcher == "torchrun" else "python3"
    return (python, f"{host.sdk.install(host.folders.root)}/sdk/start.py", launch.function)


# ------------------------------------------------------------------------------------------------------ environment


def _add_replica_env(env: dict[str, str], host: HostContext, launch: Launch, rank: int, prefix: str) -> None:
    """Add the replica-specific variables, such as its rank and file paths, to `env`.

    These variables override all others. The other sources, from lowest to highest precedence, are the daemon's
    environment, the workflow file, the attempt's IDs (such as `FFD_TASK`) and the task's credentials.
    """
    pool = host.folders
    directory = f"{pool.root}/{launch.attempt.path()}"
    env["FFD_RANK"] = str(rank)
    env["FFD_OUTPUT"] = f"{prefix}.output"
    env["FFD_CHECKPOINT_DIR"] = launch.checkpoint_path or _checkpoint_dir(pool, launch)
    env["FFD_RUN_DIR"] = run_dir_of(pool.root, launch)
    pool.make(env["FFD_RUN_DIR"])
    env["FFD_SPOOL_DIR"] = directory
    env[MARK] = f"{prefix}{STOP}"  # $FFD_STOP_FILE, whose unique value also identifies the replica's processes.
    resources = launch.resources
    env["FFD_GPU_COUNT"] = str(resources.gpu_count + resources.mig_count)
    if resources.gpu_count or resources.mig_count:
        env[host.devices.variable] = _visible_gpus(host, launch, rank)
    elif host.is_in_slurm:
        # Hide the Slurm job's GPUs from a task that requested none.
        env[host.devices.variable] = ""
    if resources.gpu_count and resources.gpu_millis < WHOLE_MILLIS:
        env["FFD_GPU_FRACTION"] = f"{resources.gpu_millis / WHOLE_MILLIS:g}"
    if launch.is_gang or launch.roles:
        pool.make(directory)
        env.update(host._gang_variables(launch, rank, directory))
    if "\0" in "".join((*env, *env.values())):
        name = next(name for name, value in env.items() if "\0" in name + value)
        raise Unstartable(f"the environment variable {name!r} must not contain a NUL character")


def _visible_gpus(host: HostContext, launch: Launch, rank: int) -> str:
    """Return the comma-separated names of the GPUs that a replica may use.

    With MPI, one replica starts all processes, so these are the GPUs of the whole gang or gang role.
    """
    ranks = replica_ranks(launch) if host._runs_all_ranks(launch) else (rank,)
    names: list[str] = []
    for each in ranks:
        visible = host.devices.visible(launch.places[each], launch.resources.mig_profile)
        names += visible.split(",")
    return ",".join(dict.fromkeys(names))  # Simulated nodes share this machine's GPUs, so names can repeat.


def run_dir_of(root: str, launch: Launch) -> str:
    """Return the task's $FFD_RUN_DIR. An `ffd shell` for an existing task uses that task's run directory."""
    workflow = launch._shell_setting("run_workflow", launch.attempt.workflow)
    return f"{root}/{workflow}/{RUN}/{launch.run_subdir}".rstrip("/")


def _checkpoint_dir(pool: DirectoryPool, launch: Launch) -> str:
    """Return the checkpoint directory, which all attempts of one task instance (item) share.

    If a manual retry discards the checkpoints, later attempts get a new directory. The directory is created only if the
    task declares `checkpoint`.
    """
    attempt = launch.attempt
    # `forgotten_count` is the number of the last attempt whose checkpoints were discarded, or 0.
    suffix = f".{launch.forgotten_count}" if launch.forgotten_count else ""
    path = f"{pool.root}/{attempt.workflow}/{attempt.task}.{attempt.item}.checkpoint{suffix}"
    if launch.keeps_checkpoint:
        pool.make(path)
    return path
