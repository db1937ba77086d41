"""The stored summary of what an attempt was measured to use."""

import msgspec


class UseSummary(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """What an attempt's replicas were measured to use. `pages.UsePage` and `pages.UseValues` describe the fields."""

    measured_ms: int
    gpu_percent: float | None = None
    gpu_memory_bytes: int | None = None
    gpu_total_memory_bytes: int = 0
    cpu_millis: int | None = None
    memory_bytes: int | None = None
    idlest_rank: int = 0
    idlest_gpu_percent: float | None = None


# With gang roles, an attempt has a summary for each role that was measured, and that of all replicas under the key "".
AttemptUse = UseSummary | dict[str, UseSummary]
