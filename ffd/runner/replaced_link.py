"""Keep a task's checkpoint although its program has moved, replaced or copied the link at `checkpoint.path`.

ffd makes a relative `checkpoint.path`, such as `out`, a link to the checkpoint directory. The program takes it for an
ordinary directory:

    The program ran                  After it has ended
    mv out results/model             the moved link counts as the checkpoint directory, so `results` is stored whole
    rm -rf out; mv out.new out       the new directory is saved for the next attempt, unless this one has succeeded
    cp -r out best                   the log says that `best` is not a copy; a later save also raises a doubt

Nothing is saved while the link exists under another name, as after `mv out out.old`: the program may not have finished
the new checkpoint. Nor is anything saved in a gang, whose other replicas may still use the shared directory.
"""

from __future__ import annotations

import os
from itertools import islice

from ffd.errors import FfdError
from ffd.portable.notices import notice
from ffd.portable.report_lines import Doubt, Record
from ffd.runner.setup import Setup

FILES_COUNT = 10_000  # Further files of the checkpoint directory are not checked.


def save_replacement(setup: Setup) -> bool:
    """Save a directory that has replaced the link, and return whether the next attempt gets it."""
    link = setup.checkpoint
    if link is None or link.is_intact() or not setup.directory or setup.plan["is_gang"] or link.others(setup.directory):
        return False
    phase = {"rank": 0, "phase": "saving the checkpoint directory"}
    try:
        return link.save_replacement(setup.env["FFD_ATTEMPT"], lambda: setup.daemon.post("phase", phase))
    except (OSError, FfdError) as error:  # The program's own failure remains the attempt's cause.
        notice(f"cannot save {setup.plan['checkpoint']} for the next attempt: {error}")
        return False


def follow_moved_link(setup: Setup) -> list[Record]:
    """Point `setup.checkpoint` to the link's new place if it was moved, and report its copies.

    Return any doubts, for $FFD_OUTPUT.
    """
    link = setup.checkpoint
    if link is None or not setup.directory:
        return []
    others = link.others(setup.directory)
    if others and not link.is_intact():
        setup.checkpoint = others.pop(0)
    if not others:
        return []
    name = os.path.relpath(others[0].path, setup.directory)
    advice = f"to copy the files, use `cp -r {setup.plan['checkpoint']}/. DIR`"
    notice(f"{name} is a link to the checkpoint directory, not a copy; {advice}")
    if not _has_newer_file(others[0].path):
        return []
    return [Doubt("artifact", f"{name} is a link to the checkpoint directory, so it has later saves too; {advice}")]


def _has_newer_file(link: str) -> bool:
    """Return whether a file behind a link was written after the link was made."""
    paths = (os.path.join(parent, name) for parent, _, names in os.walk(link) for name in names)
    try:
        linked_ns = os.lstat(link).st_ctime_ns
        return any(os.lstat(path).st_mtime_ns > linked_ns for path in islice(paths, FILES_COUNT))
    except OSError:
        return False
