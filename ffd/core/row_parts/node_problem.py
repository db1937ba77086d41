"""What can be wrong with a node. `cluster.node_problems` has the rules."""

from typing import Literal, get_args

import msgspec

# The kinds are stored and published, so never remove one.
ProblemKind = Literal[
    "gpu-lost",  # The driver reports a GPU as unusable.
    "gpu-withdrawn",  # The cluster manager no longer offers a GPU that the node has.
    "stuck-replica",  # A replica has outlived SIGKILL.
    "lost-replica",  # A replica was given up with its node, which has not confirmed its exit.
    "cuda-failed",  # CUDA worked before, and now cannot start. This withholds all GPUs and MIG slices.
    "driver-warning",  # The driver misbehaves, but tasks may still work. This withholds nothing.
    "gpus-undetected",  # The driver has not listed the GPUs yet.
]


class NodeProblem(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A fault of a node. It lasts for as long as the runtime lists it in `Node.problems`.

    Attributes:
        evidence: What the runtime observed. It may change. Every tenant can read it, so it must name no task or user.
        gpus: The indices of the GPUs that get no new work.
        key: What tells this problem from the node's others of its kind, such as a GPU's UUID. It must stay the same
            after a restart of the daemon, and is not shown.
        gpu_count: The number of affected GPUs, if their indices are unknown. The runtime withholds these itself.
        since_at_ms: When the problem was first reported. The core fills in this field.
        is_overridden: Whether an operator has returned the GPUs to service. The core fills in this field.
    """

    kind: ProblemKind
    evidence: str
    gpus: tuple[int, ...] = ()
    key: str = ""
    gpu_count: int = 0
    since_at_ms: int = 0
    is_overridden: bool = False

    def __post_init__(self) -> None:
        if self.kind not in get_args(ProblemKind):  # A plugin must not store a row that cannot be read again.
            raise ValueError(f"unknown kind of node problem {self.kind!r}; use {', '.join(get_args(ProblemKind))}")


class StuckReplica(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A run's record of a replica that could not be killed."""

    task: str
    item: int
    attempt: int
    rank: int
    node: str
