"""Warn in a task's log if it cannot write to a directory that ffd mounts from a volume claim.

The kubelet creates these directories as root, with the mode of the volume's root. It then applies `fsGroup`, which
volumes such as NFS ignore. The task still starts, because it may never write there.
"""

from __future__ import annotations

import os
import sys

PROVIDED = "/ffd/"  # A checkpoint directory elsewhere is the task's own choice.
WARNINGS = {
    variable: f"ffd: warning: ${variable} is not writable; ask the operator to run `chmod 1777` on the root directory "
    f"of the volume in kubernetes.{setting}, and submit the workflow again"
    for variable, setting in (("FFD_CHECKPOINT_DIR", "checkpoint_claim"), ("FFD_RUN_DIR", "run_claim"))
}


def warn_if_unwritable() -> None:
    for variable, text in WARNINGS.items():
        path = os.environ.get(variable, "")
        if path.startswith(PROVIDED) and os.path.isdir(path) and not os.access(path, os.W_OK):
            print(text, file=sys.stderr, flush=True)
