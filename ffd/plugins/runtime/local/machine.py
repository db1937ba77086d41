"""This machine as a node: processors and memory as control groups leave them, disk; GPUs, their MIG slices and NUMA
nodes as nvidia-smi and the kernel report them.

Called by `local` when it starts, and again while nvidia-smi does not answer. Never here: which replica gets which.
"""

from __future__ import annotations

import logging
import os
import re
import shutil
import socket
import subprocess
from pathlib import Path

import msgspec

from ffd.core.model import Node, Place
from ffd.errors import Unavailable
from ffd.plugins.runtime.gpu_models import short_model
from ffd.plugins.runtime.local import cgroup

SMI_TIMEOUT_S = 120.0  # without the persistence daemon each GPU takes some seconds to start
SMI = ("--query-gpu=name,memory.total,index,pci.bus_id,mig.mode.current,uuid", "--format=csv,noheader,nounits")
PCI_DEVICES = Path("/sys/bus/pci/devices")
SLOTS_PER_CPU, SLOTS_LEAST = 4, 16


SAID_CHARS = 300

_log = logging.getLogger(__name__)
_GPU = re.compile(r"^GPU \d+:|^[^,\n]+, *(\d|\[N/A)", re.MULTILINE)  # in the listing, and in the answer to a query
_SLICE = re.compile(r"\s+MIG\s+(\S+)\s+Device\s+\d+:\s+\(UUID:\s*([^\s)]+)\)")


class Devices(msgspec.Struct, frozen=True):
    """The UUIDs of the GPUs and MIG slices that the core knows by index: CUDA counts in an order of its own. Empty: by
    their indices. `fault`: why there may be more than was found."""

    gpus: tuple[str, ...] = ()
    mig: dict[str, tuple[str, ...]] = {}  # profile -> UUIDs
    fault: str = ""

    def visible(self, place: Place, profile: str) -> str:
        """CUDA_VISIBLE_DEVICES of a replica. `profile`: of the slices that it asks for."""
        slices = self.mig.get(profile, ())
        found = [self.gpus[index] if index < len(self.gpus) else str(index) for index in place.gpus]
        found += [slices[index] if index < len(slices) else f"MIG-{profile}-{index}" for index in place.mig]
        return ",".join(found)


class Gpu(msgspec.Struct, frozen=True):
    """One line of nvidia-smi. `numa` -1 = not known."""

    model: str
    memory_bytes: int
    uuid: str
    numa: int
    is_cut: bool  # into MIG slices


def this_machine(root: Path, slot_count: int = 0) -> tuple[Node, Devices]:
    """`slot_count` 0: four replicas a cpu, at least 16."""
    cpus = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    cpu_millis = min(cpus * 1000, cgroup.cpu_millis() or cpus * 1000)
    memory_bytes = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES")
    memory_bytes = min(memory_bytes, cgroup.memory_bytes() or memory_bytes)
    fault, slices, every = "", {}, []
    try:
        every = _of_one_model(gpus(memory_bytes))
        slices = mig_slices() if any(gpu.is_cut for gpu in every) else {}
    except Unavailable as error:
        fault = error.message
    whole = [gpu for gpu in every if not gpu.is_cut]
    numa = tuple(gpu.numa for gpu in whole)
    node = Node(
        socket.gethostname().partition(".")[0] or "localhost",
        gpu_type=every[0].model if every else "",
        gpu_count=len(whole),
        gpu_memory_bytes=min((gpu.memory_bytes for gpu in every), default=0),
        cpu_millis=cpu_millis,
        memory_bytes=memory_bytes,
        disk_bytes=shutil.disk_usage(root).total,
        slot_count=slot_count or max(SLOTS_LEAST, SLOTS_PER_CPU * cpus),
        mig={profile: len(ids) for profile, ids in slices.items()},
        numa=numa if min(numa, default=-1) >= 0 else (),
    )
    return node, Devices(tuple(gpu.uuid for gpu in whole), slices, fault)


def gpus(shared_bytes: int) -> list[Gpu]:
    """The GPUs here, in the driver's order. `shared_bytes`: what one has that shares the machine's memory."""
    found = []
    for line in _reported(*SMI):
        name, memory_mib, index, bus, mig, uuid = (*(part.strip() for part in line.split(",")), "", "", "", "", "")[:6]
        if memory_mib:
            memory_bytes = int(memory_mib) << 20 if memory_mib.isdecimal() else shared_bytes
            found.append(Gpu(short_model(name), memory_bytes, uuid or index, _numa(bus), mig == "Enabled"))
    return found


def _of_one_model(every: list[Gpu]) -> list[Gpu]:
    """A node has GPUs of one model: those with the most memory in all. Others, as a card for displays, stay unused."""
    memory_bytes: dict[str, int] = {}
    for gpu in every:
        memory_bytes[gpu.model] = memory_bytes.get(gpu.model, 0) + gpu.memory_bytes
    if len(memory_bytes) < 2:
        return every
    model = max(memory_bytes, key=lambda name: memory_bytes[name])
    others = [gpu.model for gpu in every if gpu.model != model]
    _log.warning("GPUs of a second model are not offered: %s (offered: %s)", ", ".join(others), model)
    return [gpu for gpu in every if gpu.model == model]


def mig_slices() -> dict[str, tuple[str, ...]]:
    """Profile -> UUIDs of its slices, in the driver's order."""
    found: dict[str, tuple[str, ...]] = {}
    for line in _reported("-L"):
        match = _SLICE.match(line)
        if match:
            found[match[1]] = (*found.get(match[1], ()), match[2])
    return found


def _reported(*options: str) -> list[str]:
    """The lines of nvidia-smi; none where there is no such program. Its exit code may be a mere warning, as 14 for a
    damaged infoROM: what it printed counts. Unavailable: it named no GPU, and says that it failed."""
    tool = shutil.which("nvidia-smi")
    if tool is None:
        return []
    try:
        found = subprocess.run([tool, *options], capture_output=True, check=False, timeout=SMI_TIMEOUT_S)
    except (OSError, subprocess.SubprocessError) as error:
        raise Unavailable(f"nvidia-smi does not answer: {error}") from None
    text = found.stdout.decode(errors="replace")
    if found.returncode:
        said = found.stderr.decode(errors="replace").strip() or text.strip()
        fault = f"nvidia-smi ended with exit code {found.returncode}: {said[:SAID_CHARS]}"
        if not _GPU.search(text):
            raise Unavailable(fault)
        _log.warning(fault)
    return text.splitlines()


def _numa(bus: str) -> int:
    """Of `00000000:07:00.0`, as the kernel has it."""
    try:
        return int((PCI_DEVICES / bus.lower().removeprefix("0000") / "numa_node").read_text())
    except (OSError, ValueError):
        return -1
