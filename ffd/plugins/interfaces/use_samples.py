"""Samples of the resources that a replica really uses, and the optional runtime feature that delivers them.

A value that could not be measured is None, never 0. `ffd.runner.sampling` produces these types as JSON.
"""

from collections.abc import AsyncIterator, Sequence
from typing import Annotated, Protocol

import msgspec

from ffd.core.model import AttemptId

MAX_COVERED_MS = 120_000
MAX_GPUS_COUNT = 128

Amount = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]
Percent = Annotated[float, msgspec.Meta(ge=0, le=100)]


class GpuUse(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The use of one GPU or MIG slice. The values of a shared GPU include all of its users.

    Attributes:
        percent: The share of the time in which a kernel was running. A MIG slice has none.
        peak_percent: The highest single reading of that share, or of a video or image engine's utilization.
        memory_bytes: The highest reading of the allocated memory.
    """

    percent: Percent | None = None
    peak_percent: Percent | None = None
    memory_bytes: Amount | None = None
    total_memory_bytes: Amount | None = None


class UseSample(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What one replica used in the last `covered_ms`. The samples of a replica do not overlap, but can have gaps.

    Attributes:
        cpu_millis: The mean CPU use, in thousandths of a core.
        memory_bytes: The highest reading of the RAM in use.
        gpus: One entry for each GPU or MIG slice that is allocated to the replica. On the local runtime, they have the
            order of `Place.gpus`. A Kubernetes node chooses the devices itself.
    """

    covered_ms: Annotated[int, msgspec.Meta(gt=0, le=MAX_COVERED_MS)]
    cpu_millis: Amount | None = None
    memory_bytes: Amount | None = None
    gpus: Annotated[tuple[GpuUse, ...], msgspec.Meta(max_length=MAX_GPUS_COUNT)] = ()


ReplicaSample = tuple[AttemptId, int, UseSample]  # with the replica's rank


class SupportsUseSamples(Protocol):
    def watch_use(self) -> AsyncIterator[Sequence[ReplicaSample]]:
        """Yield new samples of the running replicas every few seconds, until cancelled."""
