"""Compare versions of ffd as numbers. As text, "0.10.0" would come before "0.9.0"."""

from __future__ import annotations

import re


def is_older(version: str, release: tuple[int, int]) -> bool:
    """Return whether `version` comes before `release`. For example, "0.9.2" is older than `(0, 10)`.

    A version that does not begin with two numbers is not older, because every release of ffd does.
    """
    numbers = re.match(r"(\d{1,9})\.(\d{1,9})", version)
    return numbers is not None and (int(numbers[1]), int(numbers[2])) < release
