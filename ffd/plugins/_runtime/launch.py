"""Helpers that the local and Kubernetes runtimes share for launching tasks.

This module configures shells and torchrun for graceful shutdown, and defines the error for tasks that cannot start.
"""

from __future__ import annotations

import math
import re

from ffd.core.effects import Launch

# By default a shell exits immediately on SIGTERM, and its child would then be killed. This trap makes the shell wait
# for its foreground command, which also receives the signal and can use its grace period. The trap is prepended to the
# script's first line so that line numbers do not change.
SHELL_WAITS = "trap 'trap - TERM; kill -TERM $$' TERM; "
# Catching SIGURG marks a shell that a stop may end with SIGALRM (see `local.stops.Substitutions`). With an EXIT trap,
# Bash first runs its pending TERM trap, and so still dies of SIGTERM. Old versions can lose an error's status with one.
_ALLOWS_ALARM = "trap : URG; case ${BASH_VERSION-} in [5-9]*) trap : EXIT;; esac; "
# A `trap` command for one of the signals that such a stop uses, except at the start of a subshell.
_OWN_TRAP = re.compile(
    r"""(?<!\()\btrap[ \t]+(--[ \t]+)?
    ('[^']*' | "(\\.|[^"\\])*" | \\. | [^\s'"\\])+  # the action
    [\w \t'"]{0,200}\b(SIG)?(?P<signal>TERM|ALRM|CONT|15|14)\b
    | '[^'\n]*' | "[^"\n]*" | (?<!\S)\#[^\n]*  # skips quoted text and comments
    """,
    re.VERBOSE | re.DOTALL | re.IGNORECASE,
)
# The first line in the log of a script that falls back to sh.
NO_BASH = "ffd: the image lacks bash, so this script runs with sh -eu, which checks only the last command of a pipe"
TORCHRUN_GRACE_MS = 30_000  # By default, torchrun kills its workers this long after SIGTERM.


class Unstartable(Exception):
    """Raised when a task cannot start as defined in its workflow file. The message explains what to change."""


def has_substitution(script: str) -> bool:
    return "$(" in script or "`" in script


def with_stop_traps(script: str) -> str:
    """Prepend the traps for a stop to a script. A script with its own TERM trap decides itself whether to continue."""
    if has_substitution(script) and not any(match["signal"] for match in _OWN_TRAP.finditer(script)):
        return SHELL_WAITS + _ALLOWS_ALARM + script
    return SHELL_WAITS + script


def grace_env(order: Launch) -> dict[str, str]:
    """Return the environment variables that give torchrun workers the task's full grace period to shut down.

    By default, torchrun kills its workers 30 seconds after SIGTERM, so only a longer grace period needs a variable. The
    variables also apply when the task's own script starts torchrun.
    """
    if order.grace_ms <= TORCHRUN_GRACE_MS:
        return {}
    return {"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": str(math.ceil(order.grace_ms / 1000))}
