"""Follow what a program has done to the link at its `checkpoint.path`, which it takes for an ordinary directory.

    The program ran                  After it has ended
    mv out results/model             the moved link counts as the checkpoint directory, so `results` is stored whole
    rm -rf out; mv out.new out       the new directory is saved for the next attempt, unless this one has succeeded
    cp -r out best                   the log says that `best` is not a copy

Nothing is saved while the link exists under another name, as after `mv out out.old`: the program may not have finished
the new checkpoint. Nor is anything saved in a gang, whose other replicas may still use the shared directory.
"""

from __future__ import annotations

import os

from ffd._runner.setup import Setup
from ffd.errors import FfdError
from ffd.sdk.lines import notice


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


def follow_moved_link(setup: Setup) -> None:
    """Point `setup.checkpoint` to the link's new place if it was moved, and report its copies."""
    link = setup.checkpoint
    if link is None or not setup.directory:
        return
    others = link.others(setup.directory)
    if others and not link.is_intact():
        setup.checkpoint = others.pop(0)
    if others:
        name, path = os.path.relpath(others[0].path, setup.directory), setup.plan["checkpoint"]
        notice(f"{name} is a link to the checkpoint directory, not a copy; to copy the files, use `cp -r {path}/. DIR`")
