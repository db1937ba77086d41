"""Launch rules shared by the local and Kubernetes runtimes: graceful shutdown, and the error for invalid tasks."""

from __future__ import annotations

import math

from ffd.core.effects import Launch

# A shell dies of TERM at once, and what it runs would be killed with it. With a trap it first lets the command end that
# it waits for, which got the signal as well and has its grace. On the script's first line: the numbers of lines stay.
SHELL_WAITS = "trap 'trap - TERM; kill -TERM $$' TERM; "
TORCHRUN_GRACE_MS = 30_000  # by default torchrun kills its workers so long after SIGTERM


class Unstartable(Exception):
    """The replica cannot be started as its document has it; the message says what to change."""


def grace_env(order: Launch) -> dict[str, str]:
    """Lets the workers of torchrun have the whole grace, also where a script starts it by itself."""
    if order.grace_ms <= TORCHRUN_GRACE_MS:
        return {}
    return {"TORCH_ELASTIC_SHUTDOWN_TIMEOUT": str(math.ceil(order.grace_ms / 1000))}
