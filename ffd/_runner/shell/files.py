"""Copy a failed task's checkpoint into a shell, and collect the files that were written in the shell."""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterator

from ffd._portable.checkpoint_dir import INCOMING, REPLACING, CheckpointLink, is_inside
from ffd._runner.shell import FILES
from ffd.sdk.lines import notice


def copy_checkpoint(source: str, directory: str, attempt: str) -> None:
    """Replace the content of the checkpoint directory `directory` by a copy of `source`, in one durable step."""
    incoming = os.path.join(directory, INCOMING + attempt)
    shutil.rmtree(incoming, ignore_errors=True)
    os.mkdir(incoming)
    source = os.path.realpath(source)
    for name in os.listdir(source) if os.path.isdir(source) else ():
        if not name.startswith(INCOMING):
            _copy(os.path.join(source, name), os.path.join(incoming, name), source)
    if os.path.isfile(source):
        shutil.copy2(source, incoming)
    os.rename(incoming, os.path.join(directory, REPLACING))
    CheckpointLink(directory, directory).recover()


def _copy(path: str, target: str, root: str) -> None:
    """Copy a tree without hard links. A symlink into `root` must lead to the copy, and any other to the same file."""
    if os.path.islink(path):
        real = os.path.realpath(path)
        if is_inside(real, root):
            os.symlink(os.path.relpath(real, os.path.dirname(path)), target)
        else:
            os.symlink(real if os.path.exists(real) else os.readlink(path), target)
    elif os.path.isdir(path):
        os.mkdir(target)
        for name in os.listdir(path):
            _copy(os.path.join(path, name), os.path.join(target, name), root)
    elif os.path.isfile(path):
        shutil.copy2(path, target)


def collect_changes(root: str, since_ns: int, spool_dir: str) -> None:
    """Link the regular files below `root` that have changed since `since_ns` into the artifact's directory."""
    artifact = os.path.join(spool_dir, FILES)
    os.makedirs(artifact, exist_ok=True)
    for path in list(_changed(root, since_ns, os.path.realpath(spool_dir))) if root else ():
        target = os.path.join(artifact, os.path.relpath(path, root))
        try:
            os.makedirs(os.path.dirname(target), exist_ok=True)
            try:
                os.link(path, target)
            except OSError:
                shutil.copy2(path, target)
        except OSError as error:
            notice(f"cannot keep {path!r}: {error.strerror}")


def _changed(root: str, since_ns: int, spool_dir: str) -> Iterator[str]:
    """Yield the changed files. A pod's spool directory is its home, whose hidden entries are ffd's files and caches."""
    for directory, subdirectories, names in os.walk(root):
        if directory == spool_dir:
            subdirectories[:] = [name for name in subdirectories if not name.startswith(".") and name != FILES]
            names = [name for name in names if not name.startswith(".")]
        subdirectories[:] = [
            name for name in subdirectories if name != "__pycache__" and not os.path.ismount(f"{directory}/{name}")
        ]
        for path in (os.path.join(directory, name) for name in names):
            try:
                status = os.lstat(path)
            except OSError:
                continue
            if stat.S_ISREG(status.st_mode) and status.st_ctime_ns >= since_ns:  # `mv` and `tar` keep the mtime.
                yield path
