"""Find the mistakes in a gang that come from the habits of Kubeflow and of the launchers of Ray and MPI.

The compiler checks the scripts in a workflow file. The API server applies the same checks to the script files that a
task runs.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.core.packed_env import declared_variables
from ffd.core.spec import Task
from ffd.portable.script_endings import reached_commands
from ffd.portable.shell_commands import ShellScript

_RAY_JOB: Final = re.compile(r"(?<![\w.-])ray[ \t\n\\]+job[ \t\n\\]+submit\b")
_OTHER_RAY_CLUSTER: Final = re.compile(
    r"""\bray[ \t]+start\b|(?:--address[= ]|_ADDRESS=)(?!["']?(?:http://)?(?:127\.0\.0\.1|localhost)\b)"""
)
# An option or variable for the number of nodes, as in `--nnodes=$WORLD_SIZE` or `trainer.num_nodes "${WORLD_SIZE}"`.
_WORLD_SIZE_AS_NODES: Final = re.compile(
    r"""(?<![A-Za-z0-9])(?i:n[-_]?nodes|num[-_]nodes|num[-_]machines)(?:=|[ \t\n\\]+)["']?\$[{(]?WORLD_SIZE\b"""
)
_SETS_WORLD_SIZE: Final = re.compile(
    r"(?<![\w${])WORLD_SIZE=(?![\"']?\$\{?WORLD_SIZE\b)|\bunset [\w ]{0,200}\bWORLD_SIZE\b"
)
# An option or variable for a node's rank, as in `--node_rank=$RANK` or `NODE_RANK=${RANK:-0}`.
_RANK_AS_NODE_RANK: Final = re.compile(
    r"""(?<![A-Za-z0-9])(?i:(?:node|machine)[-_]rank)(?:=|[ \t\n\\]+)["']?\$[{(]?RANK\b(?!:?[-=]"?\$)"""
)
_SETS_RANK: Final = re.compile(r"""(?<![\w${])RANK=(?!["']?\$\{?RANK\b(?!:?-"?\$))""")
_MPIRUN: Final = re.compile(r"(?<![\w.-])(mpirun|mpiexec|horovodrun)[ \t\n\\]+-(?!-version|-check-build|V\b)")


class Mistake(NamedTuple):
    """A finding, with the `text` of the script that it points to."""

    message: str
    hint: str
    text: str
    is_certain: bool = False


def script_mistakes(commands: str, *, launcher: str, has_world_size: bool, lacks_rank: bool) -> list[Mistake]:
    """Return the mistakes in a script without comments.

    Args:
        launcher: The gang's launcher, under which the script runs.
        has_world_size: Whether the script starts with ffd's WORLD_SIZE, and that can exceed the number of nodes.
        lacks_rank: Whether the script starts without RANK, although it runs in a gang.
    """
    mistakes = []
    if launcher == "mpi" and (match := _MPIRUN.search(commands)):
        message = f"`launcher: mpi` already starts the processes, so each of them would run `{match[1]}` again"
        hint = f"remove `{match[1]}` and its options, and move the variables of `-x` to `env`"
        mistakes.append(Mistake(message, hint, match[1], _always_runs(commands, match[1])))
    if launcher == "ray" and (match := _RAY_JOB.search(commands)):
        message = "`ray job submit` does not work under `launcher: ray`, which starts Ray without its job server"
        hint = "run the command after `--` directly, and move the `env_vars` of its runtime environment to `env`"
        is_certain = _always_runs(commands, "ray", "job", "submit") and not _OTHER_RAY_CLUSTER.search(commands)
        mistakes.append(Mistake(message, hint, match[0], is_certain))
    match = _WORLD_SIZE_AS_NODES.search(commands) if has_world_size and "WORLD_SIZE" in commands else None
    if match and not sets_world_size(commands[: match.start()]):
        message = "$WORLD_SIZE is used as the number of nodes, but it counts processes, one for each GPU of the gang"
        hint = "write $NNODES for the number of nodes, and $NODE_RANK for a node's rank"
        mistakes.append(Mistake(message, hint, match[0]))
    match = _RANK_AS_NODE_RANK.search(commands) if lacks_rank and "RANK" in commands else None
    if match and not sets_rank(commands[: match.start()]):
        message = "$RANK is used as the node's rank, but it is not set in a replica with several GPUs"
        mistakes.append(Mistake(message, "write $NODE_RANK", match[0]))
    return mistakes


def _always_runs(script: str, *words: str) -> bool:
    """Return whether every successful run of a script reaches a command that starts with `words`."""
    for command in reached_commands(ShellScript(script)):
        texts = tuple(word.text for word in command.words if word.text != "exec")
        if texts[: len(words)] == words:
            return True
    return False


def sets_world_size(commands: str) -> bool:
    """Return whether a script replaces WORLD_SIZE. `WORLD_SIZE=${WORLD_SIZE:-1}` keeps ffd's value."""
    return _SETS_WORLD_SIZE.search(commands) is not None


def sets_rank(commands: str) -> bool:
    """Return whether a script sets RANK. `RANK=${RANK:-0}` does not count, because it gives every node the rank 0."""
    return _SETS_RANK.search(commands) is not None


def may_have_several_gpus(task: Task) -> bool:
    """Return whether a replica can have several GPUs. Otherwise, WORLD_SIZE is also the number of nodes."""
    return task.resources.gpu_count > 1 or "gpus" in task.request_fields


def is_rank_unset(task: Task) -> bool:
    """Return whether a gang's program starts without RANK, because it is to start one process for each GPU."""
    has_several_gpus = task.resources.gpu_count > 1
    is_plain_gang = task.gang.replicas > 1 and task.gang.launcher == "none"
    return is_plain_gang and has_several_gpus and "RANK" not in declared_variables(task.env)


def warn_of_split_ray_cluster(task: Task, parts: Mapping[str, Task], path: Path, faults: Diagnostics) -> None:
    """Warn about a Ray role without GPUs beside one with GPUs, which is how KubeRay describes a head and its workers.

    A service with `ports`, such as a reward server, is meant to be a cluster of its own. `parts` has each gang role as
    a task, and `path` locates `roles`.
    """
    ray_roles = [role for role in task.gang.roles if role.launcher == "ray"]
    has_gpus = {name: part.resources.has_gpus or "gpus" in part.request_fields for name, part in parts.items()}
    gpu_role = next((role.name for role in ray_roles if has_gpus[role.name]), None)
    if gpu_role is None:
        return
    for role in ray_roles:
        is_server = role.is_service and task.role_programs[role.name].ports
        if has_gpus[role.name] or is_server:
            continue
        message = (
            f"the gang roles `{role.name}` and `{gpu_role}` form separate Ray clusters, so `{role.name}` sees no GPU"
        )
        hint = f"remove `{role.name}` and run its program in `{gpu_role}`, whose first replica is Ray's head"
        faults.add((*path, role.name, "launcher"), message, hint=hint, warning=True)
