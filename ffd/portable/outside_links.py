"""Decide which links from an artifact to files outside it are stored as those files.

    model/model.safetensors -> ~/.cache/huggingface/hub/models--a--b/blobs/4f1c     is stored
    model/key -> ~/.ssh/id_rsa                                                      is left out, with a doubt

Everyone who can read the project can download an artifact, and a link can come from an archive or another user. So
a link is followed only to a file that shows no sign of being private. The rule is the same for the blob store, a
bucket and a directory that a task function returns.
"""

from __future__ import annotations

import os
import stat

from ffd.portable.checkpoint_dir import is_inside
from ffd.portable.credential_files import has_credentials, is_credential

SYSTEM_DIRECTORIES = ("/dev", "/etc", "/private/etc", "/proc", "/run", "/sys", "/var/run")  # /run has pods' tokens.
TOKEN_NAMES = ("token", "stored_tokens")  # Hugging Face keeps them in its cache.


def may_follow(link: str, own_directory: str = "", below: str = "") -> bool:
    """Return whether a link leads to a regular file that may be stored. `own_directory` is the task's private one.

    For a link to a directory, `below` is the file's path in that directory.
    """
    target = os.path.realpath(os.path.join(link, below))
    try:
        status = os.stat(target)
        link_owner = os.lstat(link).st_uid
    except OSError:
        return False
    if not stat.S_ISREG(status.st_mode):  # Reading a device or a pipe may never end.
        return False
    if link_owner not in (os.geteuid(), status.st_uid):  # Another user could make the task publish its owner's file.
        return False

    # A file that only its owner can read is private. In the task's own directory, that is true of ordinary files too.
    is_own = bool(own_directory) and is_inside(target, os.path.realpath(own_directory))
    if not (is_own or status.st_mode & (stat.S_IRGRP | stat.S_IROTH)) or not os.access(target, os.R_OK):
        return False

    # Only the path below the common ancestor counts, because the artifact may itself be in /run or a hidden directory.
    common = os.path.commonpath((os.path.realpath(os.path.dirname(link)), target))
    if any(is_inside(target, each) and not is_inside(common, each) for each in SYSTEM_DIRECTORIES):
        return False
    names = os.path.relpath(target, common).split("/")
    is_hidden = any(name.startswith(".") and name != ".cache" for name in names)  # as in a volume of a pod's secrets
    if is_hidden or any(map(is_credential, names)) or names[-1] in TOKEN_NAMES:
        return False

    # The content of a file such as `prod.env` decides. Either the link or its target can have that name.
    return not (has_credentials(target) or has_credentials(link))
