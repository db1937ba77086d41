"""Copy a failed task's checkpoint into an `ffd shell`, and collect the files that were written in the shell.

`setup` calls `copy_checkpoint` at the start. `host` calls `collect_changes` at the end, so that the files are stored as
the shell's artifact.
"""

from __future__ import annotations

import os
import shutil
import stat
from collections.abc import Iterator
from typing import NamedTuple

from ffd.portable.checkpoint_dir import INCOMING, REPLACING, CheckpointLink, is_inside
from ffd.portable.credential_files import has_credentials, is_credential
from ffd.portable.notices import notice
from ffd.runner.shell import FILES

POD_ENVS = ".envs"  # ffd's Python environments in a pod's home


class Changes(NamedTuple):
    """The changed files to store, and a notice for each credential file or directory that is left out."""

    paths: list[str]
    notices: list[str]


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
    changes = find_changes(root, since_ns, spool_dir)
    for text in changes.notices:
        notice(text)
    for path in changes.paths:
        target = os.path.join(artifact, os.path.relpath(path, root))
        try:
            os.makedirs(os.path.dirname(target), exist_ok=True)
            try:
                os.link(path, target)
            except OSError:
                shutil.copy2(path, target)
        except OSError as error:
            notice(f"cannot keep {path!r}: {error.strerror}")


def find_changes(root: str, since_ns: int, spool_dir: str) -> Changes:
    """Find the regular files below `root` that have changed since `since_ns`, and set the credentials apart."""
    spool_dir = os.path.realpath(spool_dir)
    paths, credentials = [], set()
    for path in _changed(root, since_ns, spool_dir) if root else ():
        parts = os.path.relpath(path, root).split(os.sep)
        depth = next((depth for depth, name in enumerate(parts, 1) if is_credential(name)), 0)
        if depth:
            credentials.add(os.path.join(*parts[:depth]))
        elif has_credentials(path):
            credentials.add(os.path.join(*parts))
        else:
            paths.append(path)
    notices = [f"{name!r} is not kept with the shell's files, because it may contain secrets" for name in credentials]
    return Changes(paths, sorted(notices))


def _is_users_entry(name: str) -> bool:
    """Return whether an entry of a pod's home is the user's. Other hidden entries are ffd's files and caches."""
    return name not in (FILES, POD_ENVS) and (not name.startswith(".") or is_credential(name))


def _changed(root: str, since_ns: int, spool_dir: str) -> Iterator[str]:
    """Yield the changed files. A pod's spool directory is its home."""
    for directory, subdirectories, names in os.walk(root):
        if directory == spool_dir:
            subdirectories[:] = list(filter(_is_users_entry, subdirectories))
            names = list(filter(_is_users_entry, names))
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
