"""What the runtimes pass to a launcher, and the settings that they share with it."""

from __future__ import annotations

from typing import NamedTuple

HOST_VARIABLE = "FFD_LAUNCHER_HOST"  # The pod's or node's address. Without it, the replicas use the loopback address.
# By default, Open MPI pins its processes to the first cores of the machine, so concurrent gangs would share those, and
# it refuses to start more processes than there are cores. The first variable is for version 4, the second for 5.
MPI_DEFAULTS = {"OMPI_MCA_hwloc_base_binding_policy": "none", "PRTE_MCA_hwloc_default_binding_policy": "none"}


class Options(NamedTuple):
    launcher: str
    cpus_count: int = 0  # 0 if the task requests none
    forwards_stop: bool = False  # A stop signals only the launcher, which must pass it on to the program.
    session_file: str = ""  # Tells a pod's stop hook which Unix session to signal. The cluster runs outside it.
    is_alone: bool = False  # This replica runs all processes of the gang, and the command already includes `mpirun`.
