"""Tasks for `grace_scenario` that use torchdata's real StatefulDataLoader."""

import os
import shlex
from pathlib import Path
from typing import Any

from support.pytorch import SITE_PACKAGES, programs, programs_with, share

PROGRAM = """
import signal, sys, time
from torchdata.stateful_dataloader import StatefulDataLoader
signals = []
signal.signal(signal.SIGTERM, lambda *_: signals.append(1))
loader = StatefulDataLoader(range(1000), num_workers=1, multiprocessing_context=sys.argv[1])
batches = iter(loader)
next(batches)
print("started %s." % sys.argv[1], flush=True)
while not signals:
    time.sleep(0.1)
for _ in range(5):
    time.sleep(0.4)
    next(batches)
assert loader.state_dict()
print("saved %s after %d signal." % (sys.argv[1], len(signals)), flush=True)
"""


def install() -> list[Path]:
    return [programs().parent, programs_with("torchdata").parent]


def stateful_tasks(shared: Path | None = None, mount: str = "") -> dict[str, Any]:
    """Return the tasks. On a cluster, their packages are put into `shared`, which they see at `mount`."""
    torch, extras = install()
    if shared is not None:
        torch, extras = (Path(mount, name) for name in share([torch, extras], shared))
    env = {"PATH": f"{torch}/bin:{os.defpath}", "PYTHONPATH": f"{extras}/{SITE_PACKAGES}"}
    env["TMPDIR"] = "/dev/shm"  # The pods' image has no writable /tmp.
    return {name: {"run": shlex.join(["python", "-c", PROGRAM, name]), "env": env} for name in ("fork", "forkserver")}
