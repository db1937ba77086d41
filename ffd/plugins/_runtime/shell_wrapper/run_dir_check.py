"""Shell commands that warn of files in `Launch.upstream_run_dirs` (see `core.workflow.files.upstream_run_dirs`)."""

from __future__ import annotations

import shlex

from ffd.core.effects import Launch

RUN_DIR_WARNING = (
    "{path} is not directly in this task's $FFD_RUN_DIR, because each copy of a sub-workflow has its own; if the task "
    "needs such files, set `share_run_dir: true` beside `use` and submit again, or else set it to false"
)
# The line is left out if it could take a pod's outputs over their limit.
_REPORT = r"""size=$(wc -c <"$FFD_OUTPUT"); [ $((${size:-0} + 150)) -lt "${FFD_OUTPUT_BYTES:-1000000000}" ] &&
printf '\nFFD_ARTIFACT_run_dir=+apart - %.100s\n' "$file" >>"$FFD_OUTPUT" ||"""


def run_dir_check(launch: Launch, *, is_reported: bool) -> str:
    """Return the commands, or "" if there is nothing to check. They never fail.

    With `is_reported`, they run after the program and add a warning to $FFD_OUTPUT. Otherwise they write to the log.
    """
    if not launch.upstream_run_dirs:
        return ""
    searches = []
    for directory, skipped in launch.upstream_run_dirs.items():  # The patterns are made of task names.
        names = " -o ".join(f"-name {shlex.quote(name)}" for name in (".ffd*", *skipped))
        searches.append(f"find ./{directory} -mindepth 1 \\( {names} \\) -prune -o ! -type d -print;")
    root = '"$FFD_RUN_DIR"' + "/.." * (launch.run_subdir.count("/") + 1 if launch.run_subdir else 0)
    log = f"""printf {shlex.quote(f"ffd: {RUN_DIR_WARNING.format(path='%s')}")}'\\n' "$file" """
    is_lead = f'[ "$FFD_RANK" = {launch.lead_rank} ]'
    return f"""(
set +eu
{is_lead} && file=$(cd {root} && {{ {" ".join(searches)} }} | head -n 1) && [ -n "$file" ] || exit
file=${{file#./}}
{_REPORT if is_reported else ""} {log}
) 2>/dev/null || :
"""
