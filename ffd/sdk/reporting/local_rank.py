"""Choose one of the processes that a launcher starts in a replica."""

from __future__ import annotations

import os

LOCAL_RANK_VARIABLES = ("LOCAL_RANK", "OMPI_COMM_WORLD_LOCAL_RANK", "MPI_LOCALRANKID")  # torchrun, Open MPI, MPICH
MPI_RANK_VARIABLES = ("OMPI_COMM_WORLD_RANK", "PMI_RANK")


def is_first_process() -> bool:
    """Return whether this process has local rank 0, and under MPI also rank 0, or was started by no launcher."""
    return all(os.environ.get(name, "0") == "0" for name in (*LOCAL_RANK_VARIABLES, *MPI_RANK_VARIABLES))
