"""Name the variables in which a run's tasks differ from the submitter's terminal. No warning contains a value."""

from collections.abc import Iterable, Mapping, Sequence

from ffd.core.model import Workflow
from ffd.core.packed_env import program_variables
from ffd.core.spec import Spec, Task
from ffd.core.text import some
from ffd.daemon.execution.variable_checksums import Differences
from ffd.errors import Refusal
from ffd.host.variables import GPU_LIST, SESSION_VARIABLE, inheritable

NAMES_SHOWN = 12
UNSAVED = "your variables could not be saved, so tasks lose them if another daemon takes over"
LEFT_BEHIND = (
    "it inherits the variables of a temporary daemon; if that matters, start your last daemon again and retry this "
    "task. The two differ in {names}"
)
LOST_IN_RETRY = "the retry ran without {names}, which the run had before; if that matters, set it and retry this task"


def difference_warnings(
    tasks: Sequence[Task], terminal: Mapping[str, str], daemon: Mapping[str, str]
) -> tuple[str, ...]:
    """Warn that `tasks` inherit the daemon's variables, if they differ from the submitter's."""
    differing = {name for name, _ in inheritable(terminal).items() ^ inheritable(daemon).items()}
    names = relevant_names(differing, tasks)
    if not names:
        return ()
    return (
        f"tasks get the running daemon's variables, which differ from yours in {names}; "
        "pass yours with --env or `env`, and keys as secrets",
    )


def addition_warnings(tasks: Sequence[Task], terminal: Mapping[str, str], saved: Mapping[str, str]) -> tuple[str, ...]:
    """Name the daemon's variables that `tasks` get in addition to the submitter's."""
    names = relevant_names(saved.keys() - terminal.keys(), tasks)
    if not names:
        return ()
    return (f"the job also gets variables that only the running daemon has: {names}",)


def changed_since(
    tasks: Sequence[Task], differences: Differences, action: str, run: str, has_terminal: bool
) -> tuple[str, ...]:
    """Name the variables in which the `action`, a retry or a repeat of `tasks`, differs from those of `run`."""
    groups = {"no longer set": differences.missing, "changed": differences.changed, "new": differences.added}
    parts = [f"{label}: {names}" for label, group in groups.items() if (names := relevant_names(group, tasks))]
    if not parts:
        return ()
    source = "your current" if has_terminal else "the daemon's"
    return (f"the {action} gets {source} variables, which differ from those that {run} had ({'; '.join(parts)})",)


def refusal_without_terminal(row: Workflow, action: str, names: Sequence[str], user: str) -> Refusal:
    """Return the refusal of a retry or repeat (`action`) that would lack variables of the run's terminal.

    `names` is empty if the run's variables are unknown.
    """
    lacking = "them"
    if names:
        lacking = f"its {some(names, NAMES_SHOWN)}" if user == row.by else "some of them"
    message = f"{row.handle} had the variables of a terminal, and this {action} would run without {lacking}"
    command = "ffd retry" if action == "retry" else "ffd submit --from"
    hint = f"use `{command}` or `ffd web --local` on the daemon's machine, in a terminal with those variables"
    return Refusal(message, code="conflict", field="submitter_env", hint=hint)


def relevant_names(names: Iterable[str], tasks: Sequence[Task]) -> str:
    """List the variables in `names` that can affect a result, and that one of `tasks` lacks in `env` and `secrets`."""
    variables = [{*program_variables(task.env), *task.secrets} for task in tasks]
    inherited = (name for name in sorted(names) if any(name not in own for own in variables))
    return some((name for name in inherited if not SESSION_VARIABLE.fullmatch(name)), NAMES_SHOWN)


def gpu_list_warnings(
    spec: Spec, terminal: Mapping[str, str], daemon: Mapping[str, str], is_lasting: bool
) -> tuple[str, ...]:
    """Warn if CUDA_VISIBLE_DEVICES differs between the terminal and the daemon. Only the daemon's value has an effect.

    If only the daemon has the variable, warn unless the user started the daemon explicitly (`is_lasting`). A daemon
    that started automatically inherited the value from one command, and it may not be meant for later runs.
    """
    if terminal.get(GPU_LIST) == daemon.get(GPU_LIST):
        return ()
    if not any(task.resources.has_gpus for task in (*spec.tasks, *spec.finally_tasks)):
        return ()
    if GPU_LIST in terminal:
        return (f"your {GPU_LIST} is ignored: the running daemon assigns the GPUs that it was started with",)
    if is_lasting:
        return ()
    return (
        f"tasks get only the GPUs in the {GPU_LIST} of the command that started the daemon; "
        "to use all, detach from that command, and run `ffd daemon start` without the variable",
    )
