"""Read the facts that releases before 0.6.0 stored only as the text of a message.

No other module may decide by the text of one of ffd's messages. The texts here are a frozen stored format: never reword
them, even when today's messages change, and give each new fact a typed field instead.
"""

import re

from ffd.core.causes.reasons import KnownReason, Reason

# The messages of causes, as regular expressions by kind and reason.
_CAUSES: dict[str, dict[KnownReason, str]] = {
    "timeout": {
        "max-run-time": r"ran longer than [^;]*, the project's maximum run time",
        "run-time": "ran longer than ",
        "idle": "no log line, progress or heartbeat",
        "step": "no new step",
        "idle-gpus": "its GPUs were idle",
        "start": ".* was not ready on port ",
    },
    "launch": {"start": "not all replicas (started|were set up) in time|.* did not start within "},
    "preempted": {
        "nan": r"restarted by metrics\.pause_on_nan$",
        "restart": "restarted by ",
        "reclaim": "stopped to return borrowed ",
        "recovery": "stopped to replace a failed node ",
        "fair-share": "stopped to make room for a tenant ",
        "priority": "stopped to make room for ",
        "restore": "the database was restored from a backup",
        "drain": r"\S+ was drained",
        "nothing-saved": ".*, and the task saved no checkpoint$",
    },
    "cancelled": {"user": "cancelled by "},
    "item-cancelled": {"user": "cancelled by "},
}
_DAMAGED_ARTIFACT = r"the artifact (.+?) (?:lacks an object|has changed since|has gained the object)"
_NEW_CONTENT = r"it now has (\d+) bytes and the checksum (\S+)$"


def reason_before_0_6(kind: str, message: str, rank: int) -> Reason:
    """Return the reason of a cause that an older release stored."""
    is_from_runtime = rank >= 0 and kind != "timeout"  # The core blames a timeout on rank 0 if that is the only one.
    for reason, pattern in _CAUSES.get(kind, {}).items():
        if is_from_runtime and reason not in ("start", "nothing-saved"):
            continue  # The core gives the other reasons to whole attempts.
        if re.match(pattern, message):
            return reason
    return ""


def lost_inputs_before_0_6(message: str) -> list[str]:
    """Return the texts that stand in for `Cause.lost_input` in an `input` cause that lacks it.

    They are the URI of a damaged artifact in a bucket, and the whole message, which may contain a path anywhere.
    """
    return [message, *re.findall(_DAMAGED_ARTIFACT, message)]


def new_content_before_0_6(warning: str) -> tuple[int, str] | None:
    """Return the size and checksum in the warning about an input that changed while its reader ran."""
    match = re.search(_NEW_CONTENT, warning)
    if match is None:
        return None
    return int(match[1]), match[2].strip("-")


def is_paused_by_user_before_0_6(paused: str) -> bool:
    """Return whether the text of `SchedulePage.paused` says that a user paused the schedule."""
    return paused.startswith("paused by ")
