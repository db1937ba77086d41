"""Recognize the logs, caches and hidden files that a program leaves beside its results."""

from __future__ import annotations

import re

# Searched in a relative path after a leading slash. It is also valid for `grep -E`.
LOG_OR_CACHE = r"/[.]|[.]tfevents[.]|([.](log|lock|pyc|out|egg-info)|/(__pycache__|cache|logs|wandb))(/|$)"


def is_log_or_cache(relative_path: str) -> bool:
    return re.search(LOG_OR_CACHE, f"/{relative_path}") is not None
