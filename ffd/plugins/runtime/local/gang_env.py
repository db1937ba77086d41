"""Rendezvous variables and launcher support (torchrun, MPI) for gangs on the local runtime.

All replicas run on this machine, even if they are placed on simulated (`pretend`) nodes, so every host is localhost.
"""

import socket
import sys
from collections.abc import Callable, Sequence
from pathlib import Path

from ffd.core.effects import Launch
from ffd.host.atomic_file import replace_file
from ffd.plugins.runtime.gang_roles import rendezvous_variables, role_variables
from ffd.runner.launchers.options import MPI_DEFAULTS

HOST = "127.0.0.1"
_WAIT_SCRIPT = str(Path(__file__).with_name("wait_for_rank0.py"))


def variables(launch: Launch, rank: int, folder: str, ports: Sequence[int] = ()) -> dict[str, str]:
    """Return the environment variables that let a gang's replicas find each other, such as `MASTER_ADDR`.

    `folder` is the attempt's directory, which stores the gang's port number and host file. A gang with roles uses
    `ports` instead (see `gang_roles.role_variables`), and has a host file for each role.
    """
    hosts = [HOST] * len(launch.places)
    if launch.role is None:
        env = rendezvous_variables(launch, rank, hosts, _read_or_create(f"{folder}/port", _free_port))
    else:
        env = role_variables(launch, rank, hosts, ports)
    # One line per machine, in the format of Open MPI, DeepSpeed and Horovod.
    env["FFD_HOSTFILE"] = f"{folder}/hosts-{launch.role.name}" if launch.role else f"{folder}/hosts"
    _read_or_create(env["FFD_HOSTFILE"], lambda: f"{HOST} slots={env['WORLD_SIZE']}\n")
    if launch.launcher == "mpi" and MPI_DEFAULTS.keys().isdisjoint(launch.env):
        env.update(MPI_DEFAULTS)
    return env


def _read_or_create(path: str, make: Callable[[], str]) -> str:
    """Return the contents of a file, creating it from `make()` if it does not exist.

    Storing the value ensures that all ranks of an attempt agree on it, even if the daemon restarts between launches.
    """
    try:
        with open(path, encoding="ascii") as file:
            return file.read()
    except FileNotFoundError:
        pass
    text = make()
    replace_file(path, text.encode("ascii"), durable=False)
    return text


def _free_port() -> str:
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return str(probe.getsockname()[1])


def mpi_command(command: tuple[str, ...], rank: int, world_size: str, leader_record: str) -> tuple[str, ...]:
    """Return the command for one replica of an MPI gang.

    Rank 0 runs mpirun, which starts all of the gang's processes. The other replicas run a placeholder that only keeps
    their resources allocated, and that succeeds when rank 0 exits. The placeholder detects that exit through rank 0's
    record (status) file, whose path is `leader_record`. With gang roles, `rank` counts within the role.
    """
    if rank == 0:
        return ("mpirun", "-np", world_size, "--host", f"{HOST}:{world_size}", *command)
    return (sys.executable, "-I", "-S", _WAIT_SCRIPT, leader_record)
