"""A placeholder program for the replicas of an MPI gang other than rank 0.

Rank 0 runs mpirun, which starts all of the real processes. The other replicas only wait until rank 0 ends, and then
exit with 0. They detect the end without the daemon, by waiting for the lock on rank 0's status (record) file.
"""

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
