"""Build the command that runs a replica's program under one of the launchers in `ffd.runner.launchers`."""

import json
import math
from collections.abc import Sequence

from ffd.core.effects import Launch
from ffd.runner.launchers.options import Options

START = """import sys
if sys.version_info < (3, 9):
    sys.exit("ffd: this task's `launcher` needs Python 3.9 or newer in the image")
sys.path.append(sys.argv.pop(1))
from ffd.runner.launchers.main import main
main(sys.argv[1:])"""


def under_launcher(
    launch: Launch,
    command: Sequence[str],
    python: str,
    sdk: str,
    *,
    forwards_stop: bool = False,
    session_file: str = "",
    is_alone: bool = False,
) -> tuple[str, ...]:
    """Return the command for every replica. `sdk` is the directory or archive that contains the standalone SDK.

    The keyword arguments are the fields of the launcher's `Options`.
    """
    cpus_count = math.ceil((launch.resources.cpu_millis - launch.resources.sidecar_cpu_millis) / 1000)
    options = Options(launch.launcher, cpus_count, forwards_stop, session_file, is_alone)
    return (python, "-I", "-S", "-c", START, sdk, json.dumps(options._asdict()), *command)
