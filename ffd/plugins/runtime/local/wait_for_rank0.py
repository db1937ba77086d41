"""A placeholder program for all replicas of an MPI gang except rank 0, where mpirun starts the real processes.

The program waits until the lock on rank 0's record file is released and then exits with 0. It does not need the daemon.
"""

from __future__ import annotations

import fcntl
import os
import sys


def main(path: str) -> None:
    """Wait until the lock on rank 0's record file is released. A missing file means that rank 0 has already exited."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    fcntl.flock(fd, fcntl.LOCK_SH)
    os.close(fd)


if __name__ == "__main__":
    main(sys.argv[1])
