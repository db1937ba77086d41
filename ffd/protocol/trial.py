"""What the client and the daemon share about a trial, which is a shell that runs one command.

The shell holds a lease, so that it cannot outlive its command. The lease is a file. The command's exec session creates
it every few seconds, and the shell's task removes it twice a minute. When the file is missing, the shell ends.
"""

from __future__ import annotations

from typing import NamedTuple

LEASE_S = 30
RENEW_S = 3
_FIND_DIRECTORY = "ffd_dir=$(command -v ffd-shell); ffd_dir=${ffd_dir%/bin/*}"  # the shell's private directory
_LEASE = '"$ffd_dir/lease"'
# The first line of the shell's task, whose next line replaces the process `$$` with the shell.
WATCH_LEASE = f"{{ {_FIND_DIRECTORY}; while sleep {LEASE_S} && rm {_LEASE}; do :; done; kill $$; }} >/dev/null 2>&1 &"
# The script that runs the command in its arguments. The command's outputs must not become those of the shell's task.
# `job_setup.sh` creates the links and directories of a one-line job, which any command needs as much as the job's own.
RUN_WITH_LEASE = (
    f"{_FIND_DIRECTORY}; (while true >{_LEASE}; do sleep {RENEW_S}; done </dev/null >/dev/null 2>&1 &); "
    '[ ! -f "$ffd_dir/job_setup.sh" ] || sh -e "$ffd_dir/job_setup.sh" || exit; '
    'export FFD_OUTPUT="$ffd_dir/output"; exec "$@"'
)


def trial_argv(command: tuple[str, ...]) -> tuple[str, ...]:
    """Return the arguments that run `command` while they renew the lease."""
    return ("sh", "-c", RUN_WITH_LEASE, "ffd", *command)


class SharedPlaces(NamedTuple):
    """The places where a shell's changes reach the task `ref`. `checkpoint` is "" if the shell has its own copy."""

    ref: str = ""
    places: tuple[str, ...] = ()
    checkpoint: str = ""
