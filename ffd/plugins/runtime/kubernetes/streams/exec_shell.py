"""The shell scripts that run a command in a task's container. They must work in dash, bash and BusyBox.

Kubernetes' own exec falls short in three ways, which the scripts correct:

* It starts a command with the container's variables and directory, and not with those that ffd's wrappers gave to the
  task's program. `RUN` copies them from the oldest process that is neither a wrapper nor one of ffd's helpers.
  The metrics reader and the GPU sampler can be older than the program.
* It may drop the end of the output if the client reads slowly after the command has exited. `RUN` therefore prints an
  end marker with the exit code, and stays alive until it is killed.
* It leaves a command running when the connection closes. `GUARD` runs on a second connection, and kills the session's
  processes when its own stdin ends, which also happens if the daemon is killed.

A process belongs to a session if its arguments or variables, or those of its session leader, contain the session's tag.
"""

from ffd.plugins.runtime.kubernetes.manifest.user_commands import PATH_BY_SHELL
from ffd.portable.shell_files import load_shell

TAG = "FFD_EXEC_ID="
MARKER_START = b"\x1e"  # The end marker is this byte, the tag, and the exit code in three digits.

RUN = load_shell(__file__, "exec_run.sh", EXTEND_PATH=PATH_BY_SHELL)
GUARD = load_shell(__file__, "exec_guard.sh")
