"""Warn of checkpoints that are deleted with the pod.

This happens on Kubernetes if the checkpoint directory is on no volume. The task wrapper warns in `progress_watch`. A
pod without that wrapper uses `LossWatch` in its relay, the process that copies the log (`sidecar.relay`). Every relay
imports this module, so it loads the SDK only to send a warning.
"""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import islice

from ffd.errors import FfdError

INTERVAL_S = 300.0
MAX_FILES_COUNT = 100_000  # files examined in one directory tree
MOUNTS = "/proc/self/mounts"  # `os.path.ismount` misses a volume on the same file system
NAME_CHARS = 100
SILENCE_S = 5.0  # how long the warning may delay the container's exit


class LossWatch:
    """Finds the files that the program has written to `directory` since this object was created."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._before = files_beside_volumes(directory)

    def watch(self) -> None:
        """Check regularly, because an attempt that loses its node cannot check at its end."""
        while True:
            time.sleep(INTERVAL_S)
            self.check()

    def check(self) -> None:
        """Report a new file to the daemon, which keeps only an attempt's first warning."""
        if saved := files_beside_volumes(self._directory).items() - self._before.items():
            from ffd.runner.daemon_link import DaemonLink

            text = lost_directory_warning(min(saved)[0], self._directory)
            with suppress(FfdError, OSError):
                DaemonLink(SILENCE_S).warn_of_lost_progress(text, is_directory_lost=True)


def is_pod_directory(path: str) -> bool:
    """Return whether `path` is a checkpoint directory that ffd chose. It lasts only with a checkpoint claim."""
    return path == "/ffd/checkpoint" or path.startswith("/ffd/saved/")


def lost_directory_warning(path: str, directory: str) -> str:
    """Return the warning about a file in a checkpoint directory that is deleted with the pod."""
    hint = "put `checkpoint.path` on a volume claim"
    if is_pod_directory(directory):
        hint = "the operator must set kubernetes.checkpoint_claim, and the task may need `checkpoint: true`"
    name = path.encode(errors="replace").decode()[-NAME_CHARS:]
    return f"the program wrote {name}, which is deleted with the pod; {hint}"


def files_beside_volumes(root: str) -> dict[str, int]:
    """Return the modification times of the files below `root`, except in the volumes that are mounted inside it."""
    mounts = set()
    with suppress(OSError), open(MOUNTS, "rb") as table:
        mounts = {os.fsdecode(line.split()[1]).replace("\\040", " ") for line in table}
    return modification_times(root, mounts)


def modification_times(root: str, excluded: Collection[str] = ()) -> dict[str, int]:
    return dict(islice(_walk(root, excluded), MAX_FILES_COUNT))


def _walk(root: str, excluded: Collection[str]) -> Iterator[tuple[str, int]]:
    """Yield each file with its time. Hidden directories, such as caches, and links to directories are left out."""
    for directory, subdirectories, names in os.walk(root):
        visible = (name for name in subdirectories if not name.startswith("."))
        subdirectories[:] = sorted(name for name in visible if os.path.join(directory, name) not in excluded)
        for path in (os.path.join(directory, name) for name in names):
            with suppress(OSError):
                if path not in excluded:
                    yield path, os.lstat(path).st_mtime_ns
