"""Delete a workflow's directory, but not while another workflow uses an artifact in it.

A cache hit can give workflow 9 an artifact in the directory of workflow 4, such as a file in its checkpoint
directory. Empty marker files record the reference in both directions:

    <root>/4/used-by/9
    <root>/9/uses/4

If workflow 4 expires first, only its logs are deleted, and `<root>/4/expired` is created. The rest of its directory is
deleted together with the last workflow that uses it. All functions block, so call them from a thread.

`remove_task_files` and `remove_item_files` delete only what tasks wrote, under the same condition, and keep the logs.
"""

import contextlib
import os
import re
import shutil
import threading
from collections.abc import Sequence
from pathlib import Path

from ffd.portable.checkpoint_dir import KEPT_ELSEWHERE, KEPT_PREFIX, KEPT_SUFFIX

USED_BY, USES, EXPIRED = "used-by", "uses", "expired"  # These cannot collide with task files, which contain dots.
_REPLICA_LOG = re.compile(r"[^.]+\.\d+\.\d+(/\d+)?\.log")
_TASK_FILES = re.compile(r"run|[^.]+\.\d+\.checkpoint.*")  # $FFD_RUN_DIR and the checkpoint directories
_ITEM_ENTRY = re.compile(r"(?P<item>[^.]+\.\d+)\.(\d+\.work|checkpoint.*|(?P<gang>\d+))")
_lock = threading.Lock()  # A reference is added either before a directory is found unused, or after it is gone.


def add_reference(root: str, user: int, path: str) -> None:
    """Keep `path` for as long as the workflow `user` is stored. Do nothing if no workflow's directory contains it."""
    owner = os.path.realpath(path).removeprefix(f"{os.path.realpath(root)}/").partition("/")[0]
    if not owner.isdecimal() or owner == str(user):
        return
    with _lock:
        if os.path.isdir(f"{root}/{owner}"):
            for marker in (Path(root, str(user), USES, owner), Path(root, owner, USED_BY, str(user))):
                for directory in (marker.parent.parent, marker.parent):
                    directory.mkdir(mode=0o700, exist_ok=True)
                marker.touch()


def remove(root: str, workflow: int) -> None:
    """Delete the files of an expired workflow, and of expired workflows that only this one still used."""
    if not os.path.lexists(f"{root}/{workflow}"):
        return
    directory = Path(root, str(workflow))
    for owner in _names(directory / USES):
        with contextlib.suppress(OSError):
            Path(root, owner, USED_BY, directory.name).unlink()
        if Path(root, owner, EXPIRED).exists():
            _remove_if_unused(Path(root, owner))
    if not _remove_if_unused(directory):
        with contextlib.suppress(OSError):
            (directory / EXPIRED).touch()
            for log in (*directory.glob("*.log"), *directory.glob("*/*.log")):
                if _REPLICA_LOG.fullmatch(str(log.relative_to(directory))):
                    log.unlink()
        _remove_if_unused(directory)  # another thread may have removed the last user before it could see the marker


def users_of(directory: str) -> list[int]:
    """Return the workflows that use an artifact in a workflow's directory."""
    return sorted(int(name) for name in _names(Path(directory, USED_BY)) if name.isdecimal())


def remove_task_files(root: str, workflows: Sequence[int]) -> bool:
    """Delete what the tasks of expired workflows wrote, but not their logs. Return whether there was anything."""
    has_removed = False
    for directory in (Path(root, str(workflow)) for workflow in workflows):
        with _lock:
            for name in () if _names(directory / USED_BY) else filter(_TASK_FILES.fullmatch, _names(directory)):
                _remove_kept_elsewhere(directory, name)
                shutil.rmtree(directory / name, ignore_errors=True)
                has_removed = True
    return has_removed


def item_directories(directory: str, task: str, items: Sequence[int]) -> list[str]:
    """Return the private working directories and the checkpoint directories of some items of a workflow."""
    prefixes = {f"{task}.{item}" for item in items}
    found = []
    for name in sorted(_names(Path(directory))):
        match = _ITEM_ENTRY.fullmatch(name)
        if match is None or match["item"] not in prefixes:
            continue
        path = Path(directory, name)
        if not match["gang"]:
            found.append(str(path))
        elif not path.is_symlink():
            found += [str(path / rank) for rank in sorted(_names(path)) if rank.endswith(".work")]
    return found


def remove_item_files(directory: str, task: str, items: Sequence[int]) -> None:
    """Delete the `item_directories`, unless another workflow uses an artifact in the workflow's directory."""
    for path in map(Path, item_directories(directory, task, items)):
        with _lock:
            if users_of(directory):
                return
            _remove_kept_elsewhere(path.parent, path.name)
            shutil.rmtree(path, ignore_errors=True)


def _remove_if_unused(directory: Path) -> bool:
    with _lock:
        if _names(directory / USED_BY):
            return False
        for name in _names(directory):
            _remove_kept_elsewhere(directory, name)
        shutil.rmtree(directory, ignore_errors=True)
        if directory.exists():  # the runtime may have just archived the record of the last attempt there
            shutil.rmtree(directory, ignore_errors=True)
    return True


def _remove_kept_elsewhere(directory: Path, name: str) -> None:
    """Delete the checkpoints that `checkpoint.each` has kept outside the workflow's `directory`.

    Checkpoints are normally kept in `directory/name`. If they are on another file system, it has only a symbolic link
    to them, and this deletes the link's target. Do nothing unless `name` ends in `KEPT_SUFFIX`.
    """
    if name.endswith(KEPT_SUFFIX):
        with contextlib.suppress(OSError):
            links = (directory / name / KEPT_ELSEWHERE).readlink()
            if links.name.startswith(KEPT_PREFIX):
                shutil.rmtree(links, ignore_errors=True)


def _names(directory: Path) -> list[str]:
    try:
        return os.listdir(directory)
    except OSError:
        return []
