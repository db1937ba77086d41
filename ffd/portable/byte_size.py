"""Format a number of bytes as human-readable text."""

from __future__ import annotations


def size(count_bytes: int) -> str:
    """Format a byte count in binary units, e.g. `512B`, `1.5KiB` or `64MiB`."""
    value = float(count_bytes)
    for unit in ("B", "KiB", "MiB", "GiB", "TiB"):
        if value < 1024 or unit == "TiB":
            return f"{value:.0f}{unit}" if value >= 100 or value == int(value) else f"{value:.1f}{unit}"
        value /= 1024
    raise AssertionError(count_bytes)
