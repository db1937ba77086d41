"""Gangs on one machine: how replicas find each other, and what `launcher: torchrun | mpi` makes of a command.

All replicas run here, whatever node they were placed on (pretend nodes are names), so every host is this one. Called by
`prepare`. Never here: files of a replica, apart from what all of a gang share.
"""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Callable
from pathlib import Path

from ffd.core.effects import Launch

HOST = "127.0.0.1"
_HOLD = str(Path(__file__).with_name("wait_for_rank0.py"))


def variables(order: Launch, rank: int, folder: str) -> dict[str, str]:
    """The rendezvous of a gang; the PET_ names are those that torchrun reads. `folder` is the attempt's. A rank in the
    world is a process's: we know it where the replica is one process, and else the launcher gives it."""
    nodes, per_node = len(order.places), order.resources.gpu_count or 1
    common = {
        "MASTER_ADDR": HOST,
        "MASTER_PORT": _kept(f"{folder}/port", _free_port),
        "NNODES": str(nodes),
        "NODE_RANK": str(rank),
        "NPROC_PER_NODE": str(per_node),
    }
    pet = {f"PET_{name}": value for name, value in common.items()}
    found = {**common, **pet, "WORLD_SIZE": str(nodes * per_node), "FFD_HOSTS": ",".join([HOST] * nodes)}
    found["FFD_HOSTFILE"] = f"{folder}/hosts"  # a line for each machine, as Open MPI, DeepSpeed and Horovod read it
    _kept(found["FFD_HOSTFILE"], lambda: f"{HOST} slots={nodes * per_node}\n")
    if order.launcher == "none" and per_node == 1:
        found.update(RANK=str(rank), LOCAL_RANK="0", LOCAL_WORLD_SIZE="1")
    return found


def _kept(path: str, make: Callable[[], str]) -> str:
    """The text of a file of the attempt, made for its first replica: all ranks agree on it, also when a later daemon
    launches them."""
    try:
        with open(path, encoding="ascii") as file:
            return file.read()
    except FileNotFoundError:
        pass
    text = make()
    with open(f"{path}.new", "w", encoding="ascii") as file:
        file.write(text)
    os.replace(f"{path}.new", path)
    return text


def _free_port() -> str:
    with socket.socket() as probe:
        probe.bind((HOST, 0))
        return str(probe.getsockname()[1])


def mpi_command(command: tuple[str, ...], rank: int, world_size: str, leader_record: str) -> tuple[str, ...]:
    """Rank 0 runs mpirun, which starts all processes of the gang; the other replicas hold their places until rank 0 is
    gone, and then succeed."""
    if rank == 0:
        return ("mpirun", "-np", world_size, "--host", f"{HOST}:{world_size}", *command)
    return (sys.executable, "-I", "-S", _HOLD, leader_record)
