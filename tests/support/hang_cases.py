"""Run `hanging_training.py` with a fault on a real daemon, and compare ffd's cause with the truth.

The benchmark and the tests share these cases. A plain gang has three nodes with one rank each, and one under torchrun
has two nodes with two ranks each.
"""

import itertools
import json
import re
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

import anyio

from ffd.client import Client
from ffd.core.model import Cause
from ffd.errors import Refusal
from support.gpus.nccl_pytorch import VERSIONS, environment
from support.pytorch import LOOPBACK

PROGRAM = Path(__file__).with_name("hanging_training.py")
NODES = "64x1:A100,64x2:H100"  # for `--pretend`
TIMEOUT_S = 15
NEED_VARIABLES = ("2.8", "2.10")
MANUAL_VARIABLES = {"TORCH_NCCL_TRACE_BUFFER_SIZE": "2000", "TORCH_NCCL_DUMP_ON_TIMEOUT": "1"}
SHORTER_WAIT = {"TORCH_NCCL_WAIT_TIMEOUT_DUMP_MILSEC": "4000"}  # Before 2.15, the abort otherwise takes a minute.
ARRIVAL = re.compile(r"rank (\d+) of PyTorch (\S+) has reached")
TIMED_OUT = "operation timeout"


class Fault(NamedTuple):
    """A fault, and the cause that ffd must find.

    Attributes:
        arguments: For the program. Rank 1 is the faulty one, unless they say otherwise.
        verdict: The kind of `cause.hang`, or "" if there is none.
        message: A regular expression for a part of `cause.message`.
        kind: That of the cause. For "timeout", `timeout.step` ends the hang instead of PyTorch's watchdog.
        newest_verdict: The verdict since PyTorch 2.15, if it differs.
        layouts: The numbers of ranks per node to try.
        nodes_count: Of a plain gang.
    """

    arguments: str
    verdict: str
    message: str = TIMED_OUT
    kind: str = "error"
    newest_verdict: str = ""
    layouts: tuple[int, ...] = (1, 2)
    versions: tuple[str, ...] = tuple(VERSIONS)
    nodes_count: int = 3


BY_STACKS: dict[str, Any] = {"message": "no new step", "kind": "timeout"}
ONCE: dict[str, Any] = {"layouts": (1,), "versions": ("newest",)}
FAULTS = {
    "loader": Fault("--hang data", "awaited"),
    "network": Fault(
        "--hang network --rank 0 1 --watchdog 300", "all-joined", "network error", newest_verdict="unknown"
    ),
    "exception": Fault("--hang exception", "awaited", "KeyError: 'labels'"),
    "ecc": Fault("--hang ecc", "", "uncorrectable ECC error", "gpu-error"),
    "memory": Fault("--hang memory", "", "OutOfMemoryError: CUDA out of memory"),
    "killed": Fault("--hang killed", "", r"failed \(exitcode: -11\) local_rank: 1", layouts=(2,)),
    "kernel": Fault("--hang kernel", "all-joined", layouts=(1,)),
    "mismatch": Fault("--hang mismatch", "mismatch", layouts=(1,)),
    "rank-0-alone": Fault("--hang save --rank 0", "lead-rank", layouts=(1,)),
    "frozen": Fault("--hang frozen", "awaited", layouts=(1,)),
    "ddp": Fault("--hang data --parallel ddp", "awaited", layouts=(1,), nodes_count=2),
    "fsdp": Fault("--hang data --parallel fsdp", "awaited", layouts=(1,), nodes_count=2),
    "no-variables": Fault("--hang data", "unknown", layouts=(1,), versions=NEED_VARIABLES, nodes_count=2),
    "late-peer": Fault("--hang data --delay 25", "unknown", **ONCE),
    "stacks-data": Fault("--hang data", "awaited", **BY_STACKS),
    "stacks-backward": Fault("--hang backward --rank 0", "unknown", nodes_count=2, **BY_STACKS, **ONCE),
    "stacks-gloo-save": Fault("--hang mount --backend gloo", "awaited", nodes_count=2, **BY_STACKS, **ONCE),
    "stacks-gloo-link": Fault("--hang link --backend gloo", "unknown", **BY_STACKS, **ONCE),
}


class Case(NamedTuple):
    version: str
    ranks_per_node: int
    name: str

    def __str__(self) -> str:
        return f"{self.version}-{'torchrun' if self.ranks_per_node > 1 else 'plain'}-{self.name}"

    @property
    def fault(self) -> Fault:
        return FAULTS[self.name]

    @property
    def verdict(self) -> str:
        return (self.version == "newest" and self.fault.newest_verdict) or self.fault.verdict


CASES = [
    Case(version, layout, name)
    for name, fault in FAULTS.items()
    for version, layout in itertools.product(fault.versions, fault.layouts)
]


class Outcome(NamedTuple):
    """How a case ended. `nodes` and `logs` are indexed by replica."""

    case: Case
    cause: Cause
    nodes: list[str]
    logs: list[str]

    @property
    def sick_node(self) -> str:
        """The node of rank 1, or "" if it never reached its fault. torchrun may number the nodes in any order."""
        return next((node for node, log in zip(self.nodes, self.logs, strict=True) if 1 in ranks_in(log)), "")

    @property
    def blames_healthy_node(self) -> bool:
        if self.cause.kind == "gpu-error":
            return self.cause.node != self.sick_node
        return self.cause.awaited_node not in ("", self.sick_node if self.case.verdict == "awaited" else "")

    @property
    def is_right(self) -> bool:
        cause, fault = self.cause, self.case.fault
        if not self.sick_node or cause.kind != fault.kind or not re.search(fault.message, cause.message):
            return False
        if cause.hang is None:
            may_exit_first = self.case.name == "exception"  # torchrun exits when the rank's neighbor times out.
            return (may_exit_first or not self.case.verdict) and cause.node == self.sick_node
        has_right_rank = cause.hang.kind not in ("awaited", "mismatch") or cause.hang.rank == 1
        return cause.hang.kind == self.case.verdict and has_right_rank and not self.blames_healthy_node


def ranks_in(log: str) -> list[int]:
    return sorted(int(rank) for rank, _ in ARRIVAL.findall(log))


def task_of(case: Case, home: Path) -> dict[str, Any]:
    is_plain = case.ranks_per_node == 1
    launcher = [] if is_plain else ["-m", "torch.distributed.run"]
    arguments = ["--backend", "nccl", "--parallel", "none", "--rank", "1"]
    timeout = {"run": "8m"}
    if case.fault.kind == "timeout":
        timeout["step"] = f"{TIMEOUT_S}s"
    elif case.verdict:  # A crash needs no short timeout, which a slow exit could outlast.
        arguments += ["--watchdog", str(TIMEOUT_S)]

    env = {**environment(case.version), **LOOPBACK, "HOME": str(home), "XDG_CACHE_HOME": str(home / ".cache")}
    if case.version in NEED_VARIABLES and case.name != "no-variables":
        env |= MANUAL_VARIABLES
    if case.version != "newest":
        env |= SHORTER_WAIT
    return {
        "gang": case.fault.nodes_count if is_plain else 2,
        "resources": {"gpus": case.ranks_per_node, "gpu_type": "A100" if is_plain else "H100"},
        "command": [sys.executable, *launcher, str(PROGRAM), *arguments, *case.fault.arguments.split()],
        "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
        "timeout": timeout,
        "env": env,
    }


async def run_case(client: Client, case: Case, home: Path) -> Outcome:
    """Run the first attempt of a case. PyTorch writes its dumps below `home`."""
    document = {"name": "hang", "tasks": {"train": task_of(case, home)}}
    run = (await client.submit(json.dumps(document).encode())).handle
    with anyio.CancelScope(shield=True):  # The ranks would outlive their daemon.
        while (await client.get(run)).state not in ("failed", "succeeded", "cancelled"):
            await anyio.sleep(1)
            if case.fault.kind == "gpu-error" and (await client.items(run, "train"))[0].attempt > 1:  # ffd retries it.
                with suppress(Refusal):  # It has just ended.
                    await client.cancel(run)
    (item,) = await client.items(run, "train", history=True)
    attempt = item.attempts[0]
    chunks = [await client.read_log(run, "train", attempt=1, rank=replica) for replica in range(len(attempt.nodes))]
    logs = [chunk.data.decode(errors="replace") for chunk in chunks]
    assert attempt.cause is not None, f"{case} did not fail: {logs}"
    return Outcome(case, attempt.cause, list(attempt.nodes), logs)
