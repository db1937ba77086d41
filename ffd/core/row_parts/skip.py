"""The part of a task's stored row (`model.Task`) that a restore from a backup adds."""

import msgspec


class Skip(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The attempt numbers that a task's items skipped after a restore (see `workflow.skipped_attempts`)."""

    floor: int  # the last skipped number
    last: int  # the number of an item's last attempt before the skip
    exceptions: dict[int, int]  # that number for the items where it differs
    survivors: tuple[int, ...] | None  # the items that keep their checkpoint directory; None means all
