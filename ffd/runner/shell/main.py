"""The internal command `ffd-shell`, which runs inside the task of an `ffd shell`.

`serve` starts the shell, `attach` connects a terminal to it, and `check` lists the results that a program left out.
"""

from __future__ import annotations

import os
import sys

from ffd.runner.sidecar.environment import restore_environment


def main(directory: str, action: str = "", *arguments: str) -> int:
    restore_environment()
    if action == "serve" and not os.path.exists(f"{directory}/socket"):
        from ffd.runner.shell.host import serve

        return serve(directory)
    if action == "attach" and len(arguments) == 2 and arguments[1].isdecimal() and os.isatty(0):
        from ffd.runner.shell.attach import attach

        return attach(directory, arguments[0], int(arguments[1]))
    if action == "check":
        from ffd.runner.shell.task_results import check_results

        return check_results(directory)
    print(f"error: this command is internal; run `ffd shell {os.environ.get('FFD_RUN', 'REF')}`", file=sys.stderr)
    return 2
