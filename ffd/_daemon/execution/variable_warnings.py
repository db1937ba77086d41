"""Name the variables of a submitter's terminal that its tasks will not get. No warning contains a value."""

from __future__ import annotations

import re
from collections.abc import Mapping

from ffd._host.variables import GPU_LIST, inheritable, slurm_settings
from ffd.core.spec import _INHERIT_ENV, Spec

NAMES_SHOWN = 12
# These describe a login, a terminal, a shell or a service, so they differ without affecting a program's results.
SESSION_VARIABLE = re.compile(
    r"(SSH|XDG_SESSION|DBUS|SYSTEMD|MEMORY_PRESSURE|GNOME|KONSOLE|KITTY|ALACRITTY|WEZTERM|ITERM|VSCODE|VTE|WT)_.*"
    r"|(_|TERM|TMUX|ZELLIJ|LESS|HIST|LC_TERMINAL|CONDA_PREFIX_).*"
    r"|STY|WINDOW|WINDOWID|DISPLAY|WAYLAND_DISPLAY|XAUTHORITY|GPG_TTY|COLUMNS|LINES|COLORTERM|LS_COLORS"
    r"|PS1|PROMPT_COMMAND|MAIL|MOTD_SHOWN|INVOCATION_ID|JOURNAL_STREAM|MANAGERPID"
    r"|VIRTUAL_ENV_PROMPT|CONDA_(SHLVL|DEFAULT_ENV|PROMPT_MODIFIER)"
)


def difference_warnings(spec: Spec, terminal: Mapping[str, str], daemon: Mapping[str, str]) -> tuple[str, ...]:
    """Warn about environment variables that differ between the submitter's terminal and the daemon.

    Tasks with `inherit_env` get the daemon's values, whereas the user may expect the terminal's values.
    """
    tasks = spec.tasks + spec.finally_tasks
    envs = [task.env for task in tasks if task.env.get(_INHERIT_ENV) == "1"]
    if not envs:
        return ()
    differing = {name for name, _ in inheritable(terminal).items() ^ inheritable(daemon).items()}
    if any(task.kind == "sbatch" for task in tasks):
        differing |= {name for name, _ in slurm_settings(terminal).items() ^ slurm_settings(daemon).items()}
    names = [
        name
        for name in sorted(differing)
        if not SESSION_VARIABLE.fullmatch(name) and any(name not in env for env in envs)
    ]
    if not names:
        return ()
    listed = ", ".join(names[:NAMES_SHOWN])
    if len(names) > NAMES_SHOWN:
        listed += f" and {len(names) - NAMES_SHOWN} more"
    return (
        f"tasks get the running daemon's variables, which differ from yours in {listed}; "
        "pass yours with --env or `env`, and keys as secrets",
    )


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
