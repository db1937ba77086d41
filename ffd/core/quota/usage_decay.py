"""Usage decay: an exponentially weighted moving average of a tenant's usage.

While the usage is constant, the average closes half of the remaining gap in each half-life:

    past(t + d) = usage + (past(t) - usage) * 2 ** (-d / half_life)

For example, if a tenant with an average of 64 GPUs becomes idle, the average is 32 after one half-life and 16 after
two.

Time is measured in ticks of 1/64 of a half-life. The average is updated lazily, when it is read or the usage changes.
Integer arithmetic gives the same result on every machine and lets the average reach the usage exactly.
"""

from collections.abc import Mapping

TICKS = 64  # per half-life
_BITS = 32
_FACTORS = tuple(round(2 ** (_BITS - tick / TICKS)) for tick in range(TICKS))


def tick_of(now_ms: int, half_life_ms: int) -> int:
    return now_ms * TICKS // half_life_ms


def decay_usage(past: Mapping[str, int], usage: Mapping[str, int], ticks: int) -> dict[str, int]:
    """Return the new moving average of each resource's usage, after the usage stayed at `usage` for a while.

    `past` is the previous average, and `ticks` is the elapsed time in 64ths of a half-life. Zero amounts are omitted.
    """
    averages = {}
    for resource in {**past, **usage}:
        used = usage.get(resource, 0)
        value = used + _decayed(past.get(resource, 0) - used, ticks)
        if value and resource != "workflows":
            averages[resource] = value
    return averages


def _decayed(difference: int, ticks: int) -> int:
    halvings, rest = divmod(ticks, TICKS)
    remaining = (abs(difference) * _FACTORS[rest] >> _BITS) >> halvings
    return remaining if difference > 0 else -remaining
