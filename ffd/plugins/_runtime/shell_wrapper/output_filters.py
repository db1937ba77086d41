"""Load the shell code that waits for output filters, such as `tee` in `exec > >(tee log)`, to finish their files.

The shell wrapper runs it before it registers artifacts. `ffd._runner.processes` describes the rule.
"""

from ffd._portable.shell_files import load_shell

# These must match the runner's. Importing them would load the SDK, which plugins may not import.
WAIT_S, FINISH_WAIT_S = 2, 30
INPUTS = (63, 62, 0)
FORKED_FLAG = 0x40
GAVE_UP = "a background process that reads from a pipe is still running, so artifacts that it writes may be incomplete"

TICKS_PER_S = 20

FILTERS = load_shell(
    __file__,
    "output_filters.sh",
    FORKED_FLAG=FORKED_FLAG,
    WAIT_TICKS=WAIT_S * TICKS_PER_S,
    INPUTS=" ".join(map(str, INPUTS)),
    FINISH_WAIT_TICKS=FINISH_WAIT_S * TICKS_PER_S,
    TICK_S=1 / TICKS_PER_S,
    TICKS_PER_S=TICKS_PER_S,
    GAVE_UP=GAVE_UP,
)
