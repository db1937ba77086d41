"""Choose the directory for the hard links that keep a task's checkpoints (see `links`), by trying a link.

Neither the mount nor the device shows whether a link will work: Lustre, XFS and ZFS refuse one between two project
quotas. If the runtime's directory cannot hold the links, they go in a directory `.ffd-kept-*` beside the checkpoint
directory. `train.0.checkpoint-kept/elsewhere` then points there, so that they are deleted with the run.
"""

from __future__ import annotations

import hashlib
import os
from contextlib import suppress

from ffd.portable.checkpoint_dir import KEPT_ELSEWHERE, KEPT_PREFIX, is_inside
from ffd.runner.kept.links import NO_LINKS


def choose_root(directory: str, managed: str, owner: str, sample: str = "") -> str:
    """Return the directory for the hard links to the checkpoints in `directory`.

    Args:
        managed: The directory that the runtime provides, or "".
        owner: Identifies the task, and makes the name of a directory beside `directory` unique.
        sample: A checkpoint's file, with which to try a link. Without one, the choice is provisional.
    """
    key = hashlib.sha256(os.fsencode(f"{directory} {managed} {owner}")).hexdigest()[:12]
    beside = os.path.join(os.path.dirname(directory), KEPT_PREFIX + key)
    if not managed:
        return beside
    os.makedirs(managed, exist_ok=True)
    pointer = os.path.join(managed, KEPT_ELSEWHERE)
    if os.path.islink(pointer):
        return os.readlink(pointer)
    links_only_beside = sample and not _can_link(sample, managed) and _can_link(sample, beside)
    if links_only_beside or is_inside(os.path.realpath(managed), directory):
        os.symlink(beside, pointer)
        return beside
    return managed


def _can_link(sample: str, root: str) -> bool:
    """Try to link a file in `root`, and leave nothing behind. Raise any error that may pass, such as a full disk."""
    probe = f"{root}/PROBE"
    is_new = not os.path.isdir(root)
    try:
        os.makedirs(root, exist_ok=True)
        os.link(os.path.realpath(sample), probe)
    except OSError as error:
        if error.errno not in NO_LINKS:
            raise
        return False
    finally:
        with suppress(OSError):
            os.unlink(probe)
        if is_new:
            with suppress(OSError):
                os.rmdir(root)
    return True
