"""The shell functions of the shell wrapper (see `artifacts`). They must work in dash, bash and BusyBox.

The wrapper defines `ffd_pause`, `kept`, `records_of` and `fingerprint`, because they depend on the task and runtime.
A variable that is set before the program starts needs the prefix `ffd_`, or it could overwrite one of the task's.
"""

from ffd._portable.shell_files import load_shell

SHELL = load_shell(__file__, "artifact_shell.sh")
FINGERPRINT_BY_STAT = load_shell(__file__, "fingerprint_by_stat.sh").strip()
