"""Run a `call:` task with the Python interpreter on the task's PATH, even if ffd is not installed there.

Runtimes run this file as `python3 DIR/ffd/sdk/start.py module:function`, and it delegates to `ffd.sdk.call`. DIR
contains only the `ffd` package. DIR is added to the end of `sys.path`, so the user's packages take precedence,
including any installed version of ffd.
"""

import os
import sys

if sys.version_info < (3, 9):  # noqa: UP036
    sys.exit("ffd: `call` needs Python 3.9 or newer, but python3 on the task's PATH is " + sys.version.split()[0])
if os.path.realpath(sys.path[0]) == os.path.dirname(os.path.realpath(__file__)):
    sys.path[0] = os.getcwd()  # as with `python -m`
sys.path.append(os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__)))))

if __name__ == "__main__":  # multiprocessing imports this file again in each worker that it spawns
    from ffd.sdk import call

    sys.excepthook = call.show_fault
    sys.exit(call.main(sys.argv[1:]))
