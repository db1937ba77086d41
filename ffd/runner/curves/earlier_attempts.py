"""Ask the daemon for the extremes that a metric reached before this attempt resumed the training.

    attempt 1    loss 0.9 0.2 0.4            steps 1 to 3, then preempted
    attempt 2    loss         0.5 0.6        steps 3 and 4, so steps 1 and 2 still count, and `loss_min` is 0.2

A pattern without steps does not show where an attempt resumed. All earlier points then count if the attempt found files
in its checkpoint directory, and none otherwise.
"""

from __future__ import annotations

import os

from ffd.portable.notices import notice
from ffd.runner.daemon_link import DaemonLink


def earlier_extremes(has_checkpoint: bool, name: str, first_step: int | None) -> list[float]:
    """Return a metric's lowest and highest earlier value, if it has any. Raise `FfdError` if they are unknown."""
    may_have_resumed = has_checkpoint if first_step is None else first_step > 0
    if os.environ.get("FFD_ATTEMPT", "1") == "1" or not may_have_resumed:
        return []
    response = DaemonLink().post("extremes", {"name": name, "before_step": first_step})
    for warning in response["warnings"]:
        notice(f"metrics: the minimum and maximum of {name} may miss values of earlier attempts: {warning}")
    return [float(value) for value in response["values"]]
