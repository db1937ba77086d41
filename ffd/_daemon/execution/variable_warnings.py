"""Name the variables in which a run's tasks differ from the submitter's terminal. No warning contains a value."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence

from ffd._daemon.execution.variable_checksums import Differences
from ffd._host.variables import BASIC_VARIABLES, GPU_LIST, WITHHELD, inheritable
from ffd.core._packed_env import inherits_env, program_variables, sets_inherit_env
from ffd.core._roles import all_role_tasks
from ffd.core._text import some
from ffd.core._workflow.doubts import new_doubt
from ffd.core.model import _Doubt
from ffd.core.spec import Spec, Task

NAMES_SHOWN = 12
SCANNED_TASKS_COUNT = 200
SCANNED_CHARS = 50_000  # of all scripts of a workflow
# These describe a login, a terminal, a shell or a service, so they differ without affecting a program's results.
SESSION_VARIABLE = re.compile(
    r"(SSH|XDG_SESSION|DBUS|SYSTEMD|MEMORY_PRESSURE|GNOME|KONSOLE|KITTY|ALACRITTY|WEZTERM|ITERM|VSCODE|VTE|WT)_.*"
    r"|(_|TERM|TMUX|ZELLIJ|LESS|HIST|LC_TERMINAL|CONDA_PREFIX_).*"
    r"|STY|WINDOW|WINDOWID|DISPLAY|WAYLAND_DISPLAY|XAUTHORITY|GPG_TTY|COLUMNS|LINES|COLORTERM|LS_COLORS"
    r"|PS1|PROMPT_COMMAND|MAIL|MOTD_SHOWN|INVOCATION_ID|JOURNAL_STREAM|MANAGERPID"
    r"|VIRTUAL_ENV_PROMPT|CONDA_(SHLVL|DEFAULT_ENV|PROMPT_MODIFIER)"
)
# The shell, a gang or Slurm sets these, whatever the terminal has.
_ALWAYS_SET = re.compile(
    r"BASH.*|HOSTNAME|HOSTTYPE|OSTYPE|MACHTYPE|E?UID|PPID|IFS|RANDOM|SECONDS"
    r"|MASTER_(ADDR|PORT)|NNODES|NPROC_PER_NODE|(NODE_|LOCAL_)?RANK|(LOCAL_)?WORLD_SIZE|PET_.*|PYTHONUNBUFFERED"
)
_NOT_FROM_TERMINAL = (_ALWAYS_SET, SESSION_VARIABLE, WITHHELD)
_COMMENT = re.compile(r"(?:^|[ \t])#.*", re.MULTILINE)
_READ = re.compile(r"(?<!\\)\$\{?([A-Za-z_]\w*)")
_ASSIGNMENT = re.compile(r"(?<![\w${-])(\w++)=(\S*)")
_DECLARATION = re.compile(r"\b(?:for|read|local)((?: +[\w-]+)+)")
_LOADS_VARIABLES = re.compile(r"(?:^|[\s;&|(])(?:source|eval|module|activate)\s|(?:^|[;&|(])[ \t]*+\. ", re.MULTILINE)


def inheriting_tasks(spec: Spec) -> list[Task]:
    """Return the tasks that inherit all variables: those with `inherit_env` or `sbatch`."""
    return [task for task in (*spec.tasks, *spec.finally_tasks) if inherits_env(task.env)]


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


def override_warnings(tasks: Sequence[Task], terminal: Mapping[str, str], daemon: Mapping[str, str]) -> tuple[str, ...]:
    """Name the daemon's variables that the submitter's override, and those that `tasks` get in addition."""
    overridden = {name for name, value in terminal.items() if daemon.get(name, value) != value}
    warnings = []
    if names := relevant_names(overridden, tasks):
        warnings.append(f"your variables override the running daemon's: {names}")
    if names := relevant_names(daemon.keys() - terminal.keys(), tasks):
        warnings.append(f"the job also gets variables that only the running daemon has: {names}")
    return tuple(warnings)


def changed_since_last_round(tasks: Sequence[Task], differences: Differences) -> tuple[str, ...]:
    """Name the variables in which a retry of `tasks` differs from the run's last round."""
    groups = {"no longer set": differences.missing, "changed": differences.changed, "new": differences.added}
    parts = [f"{label}: {names}" for label, group in groups.items() if (names := relevant_names(group, tasks))]
    if not parts:
        return ()
    return (f"the retry gets your current variables, which differ from those that the run had ({'; '.join(parts)})",)


def relevant_names(names: Iterable[str], tasks: Sequence[Task]) -> str:
    """List the variables in `names` that can affect a result, and that one of `tasks` does not set itself."""
    variables = [program_variables(task.env) for task in tasks]
    inherited = (name for name in sorted(names) if any(name not in own for own in variables))
    return some((name for name in inherited if not SESSION_VARIABLE.fullmatch(name)), NAMES_SHOWN)


def dropped_variable_doubts(spec: Spec, terminal: Mapping[str, str]) -> tuple[_Doubt, ...]:
    """Return a doubt if a `run` script reads a variable of the submitter's terminal that it does not inherit.

    After `SEED=7 ffd run w.yaml`, a script with `${SEED:-0}` uses 0. A task with `inherit_env: false` gets no doubt,
    and neither does one that may get the variable from elsewhere, such as an image or a sourced file.
    """
    doubts = []
    reported: set[str] = set()  # Only the first task that reads a variable gets a doubt.
    left_chars = SCANNED_CHARS
    for task in all_role_tasks((*spec.tasks[:SCANNED_TASKS_COUNT], *spec.finally_tasks)):
        if "$" not in task.script or sets_inherit_env(task.env) or task.image or len(task.script) > left_chars:
            continue
        left_chars -= len(task.script)
        script = _COMMENT.sub("", task.script)
        if _LOADS_VARIABLES.search(script):
            continue
        provided = {*BASIC_VARIABLES, *program_variables(task.env), *task.secrets, *_assigned(script), *reported}
        names = [name for name in _READ.findall(script) if name in terminal and name not in provided]
        names = [name for name in names if not any(pattern.fullmatch(name) for pattern in _NOT_FROM_TERMINAL)]
        if names:
            reported.update(names)
            text = (
                f"the script reads {some(names, NAMES_SHOWN)}, which it does not inherit from your terminal; pass a "
                "value with `env` or a parameter, or set `inherit_env` to true, or to false to hide this warning"
            )
            doubts.append(new_doubt("missing_variable", text, task.name))
    return tuple(doubts)


def _assigned(script: str) -> set[str]:
    """Return the variables that a script sets. `SEED=${SEED:-0}` does not count, because it reads the old value."""
    names = {name for name, value in _ASSIGNMENT.findall(script) if name not in _READ.findall(value)}
    for words in _DECLARATION.findall(script):
        names.update(words.split())
    return names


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
