"""Keep the copy of the SDK that builds Python workflows, so that Python compiles it only once.

Each version is in `~/.cache/ffd/sdk-<content digest>`. The user may delete it between commands.
"""

import os
import stat
from contextlib import suppress
from pathlib import Path

from ffd.host.sdk_files import content_digest, sdk_files, write_copy


def importable_sdk(scratch: str, project_dir: str) -> str:
    """Return a directory with the SDK as the package `ffd`.

    Use `scratch` if the cache is not private or writable, or is in `project_dir`, whose snapshot would include it.
    """
    files = {f"ffd/{name}": content for name, content in sdk_files().items()}
    with suppress(OSError):
        if cache := _private_cache(project_dir):
            directory = cache / f"sdk-{content_digest(files)}"
            write_copy(cache, {".gitignore": b"*\n"})  # The home directory may be in a repository.
            write_copy(directory, files)
            return str(directory)
    write_copy(Path(scratch), files)
    return scratch


def _private_cache(project_dir: str) -> Path | None:
    """Create ffd's cache directory and return it, or return None if it is in the project or not private."""
    root = os.environ.get("XDG_CACHE_HOME", "")
    if not os.path.isabs(root):
        root = os.path.expanduser("~/.cache")
    if not os.path.isabs(root):  # The user has no home directory.
        return None
    cache = Path(os.path.realpath(f"{root}/ffd"))
    if cache.is_relative_to(os.path.realpath(project_dir)):
        return None
    if not all(_is_protected(parent) for parent in cache.parents if parent.exists()):
        return None
    cache.parent.mkdir(mode=0o700, exist_ok=True)
    cache.mkdir(mode=0o700, exist_ok=True)
    status = cache.lstat()
    is_private = status.st_uid == os.getuid() and not status.st_mode & 0o077
    return cache if is_private and _is_protected(cache.parent) else None


def _is_protected(directory: Path) -> bool:
    """Return whether only this user and root can replace the user's entries in `directory`."""
    status = directory.lstat()
    is_shared = status.st_mode & (stat.S_IWGRP | stat.S_IWOTH) and not status.st_mode & stat.S_ISVTX
    return status.st_uid in (0, os.getuid()) and not is_shared
