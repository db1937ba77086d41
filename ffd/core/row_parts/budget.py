"""The part of a tenant's stored row (`model.TenantRow`) that holds a budget."""

import msgspec


class Budget(msgspec.Struct, frozen=True, omit_defaults=True, gc=False):
    """A tenant's budget of GPU-hours for each week or month."""

    limit_millis: int  # in thousandths of a GPU-hour
    preempts: bool = False  # whether tasks with `checkpoint` are preempted when it is spent
    reached_percent: int = 0  # the highest threshold that was reached in the period of `reached_at_ms`
    reached_at_ms: int = 0
    extra_millis: int = 0  # added to the limit, only in the period that ends at `extra_until_at_ms`
    extra_until_at_ms: int = 0
