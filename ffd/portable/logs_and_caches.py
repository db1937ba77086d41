"""Recognize the logs, caches and hidden files that a program leaves beside its results."""

from __future__ import annotations

import re

# Search for these patterns in a relative path with "/" prepended.
_NEVER_A_RESULT = r"/[.]|[.]tfevents[.]|([.](log|lock|pyc|egg-info)|/(__pycache__|logs|wandb))(/|$)"
_LOG_OR_CACHE = rf"{_NEVER_A_RESULT}|([.]out|/cache)(/|$)"


def is_log_or_cache(relative_path: str) -> bool:
    return re.search(_LOG_OR_CACHE, f"/{relative_path}") is not None


def may_be_result(relative_path: str) -> bool:
    """Return False for a plain log or a hidden file. Programs also put results in `*.out` and `cache/`."""
    return re.search(_NEVER_A_RESULT, f"/{relative_path}") is None
