"""Raise the daemon's limit on open files, without raising that of the tasks that it starts."""

import resource
from contextlib import suppress

MAX_FILES_COUNT = 1 << 20
MACOS_FILES_COUNT = 10_240  # macOS always accepts this limit, but may refuse one that is below the hard limit
INHERITED_FILES_COUNT = resource.getrlimit(resource.RLIMIT_NOFILE)[0]  # the soft limit when the process started


def raise_limit() -> None:
    """Raise the soft limit, which is often 1,024, as far as the hard limit allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = MAX_FILES_COUNT if hard == resource.RLIM_INFINITY else min(hard, MAX_FILES_COUNT)
    for count in (wanted, min(wanted, MACOS_FILES_COUNT)):
        if soft != resource.RLIM_INFINITY and soft < count:
            with suppress(ValueError, OSError):
                resource.setrlimit(resource.RLIMIT_NOFILE, (count, hard))
                return
