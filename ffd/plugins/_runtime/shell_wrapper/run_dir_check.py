"""Build the shell commands that warn if upstream tasks left files in another $FFD_RUN_DIR than this task's.

Each copy of a sub-workflow has its own run directory. `core.workflow.files.upstream_run_dirs` chooses which to check.
"""

import shlex

from ffd._portable.shell_files import load_shell
from ffd.core.effects import Launch

RUN_DIR_WARNING = (
    "{path} is not directly in this task's $FFD_RUN_DIR, because each copy of a sub-workflow has its own; if the task "
    "needs such files, set `share_run_dir: true` beside `use` and submit again, or else set it to false"
)
_LOG_FORMAT = "ffd: " + RUN_DIR_WARNING.format(path="%s") + r"\n"
_SCRIPT = load_shell(__file__, "run_dir_check.sh", LOG_FORMAT=shlex.quote(_LOG_FORMAT))


def run_dir_check(launch: Launch, *, is_reported: bool) -> str:
    """Return the commands, or "" if there is nothing to check. They never fail.

    With `is_reported`, they run after the program and add a warning to $FFD_OUTPUT. Otherwise they write to the log.
    """
    if not launch.upstream_run_dirs:
        return ""
    depth = len(launch.run_subdir.split("/")) if launch.run_subdir else 0
    arguments = [str(launch.lead_rank), "/.." * depth, "report" if is_reported else "log"]
    for directory, skipped in launch.upstream_run_dirs.items():
        arguments += [directory, " ".join(skipped)]
    return f"(\nset -- {shlex.join(arguments)}\n{_SCRIPT}) 2>/dev/null || :\n"
