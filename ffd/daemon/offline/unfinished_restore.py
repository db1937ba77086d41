"""Keep daemons and backups away from a state that is only partly restored."""

import os
from pathlib import Path

from ffd.errors import WrongSettings

RESTORING = "restoring"  # a file in the state directory


def refuse_unfinished_restore(state_dir: Path) -> None:
    if os.path.exists(state_dir / RESTORING):
        raise WrongSettings(
            f"the restore of {state_dir} has not finished",
            hint="wait for `ffd restore`, or run it again if it was interrupted",
        )
