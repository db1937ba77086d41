"""Read the free space of a file system, and decide whether it is low."""

import shutil
from typing import NamedTuple

# Space is low if it is below both limits. The alert FfdDiskSpaceLow has the same rule.
LOW_FRACTION = 0.1
LOW_BYTES = 100 << 30


class FreeSpace(NamedTuple):
    """The space of a file system. Both fields are 0 if it is unknown."""

    free_bytes: int = 0
    total_bytes: int = 0

    @property
    def is_low(self) -> bool:
        return self.free_bytes < min(self.total_bytes * LOW_FRACTION, LOW_BYTES)


def read_free_space(directory: str) -> FreeSpace:
    try:
        usage = shutil.disk_usage(directory)
    except OSError:
        return FreeSpace()
    return FreeSpace(usage.free, usage.total)
