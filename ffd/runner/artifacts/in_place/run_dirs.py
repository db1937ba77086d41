"""Warn if upstream tasks left files in another $FFD_RUN_DIR than this task's.

Each copy of a sub-workflow has its own run directory. `core.workflow.files.upstream_run_dirs` chooses which to check.
"""

from __future__ import annotations

import glob
import os
from collections.abc import Iterator
from contextlib import suppress
from fnmatch import fnmatchcase

from ffd.portable.notices import notice
from ffd.portable.report_lines import RUN_DIR_WARNING, TaskWarning
from ffd.runner.artifacts.in_place.replica import Replica

PATH_CHARS = 100


def warn_of_other_run_dirs(replica: Replica) -> None:
    """Report the first such file. Log it instead if the report could take a pod's outputs over their limit."""
    plan, env = replica.plan, replica.env
    top = os.path.normpath(env["FFD_RUN_DIR"] + "/.." * plan["run_depth"])
    files = (
        file
        for pattern, skipped in plan["run_dirs"].items()
        for directory in sorted(glob.glob(f"{glob.escape(top)}/{pattern}"))
        for file in _files_below(directory, [".ffd*", *skipped])
    )
    if (file := next(files, None)) is None:
        return
    path = os.path.relpath(file, top).partition("\n")[0]
    warning = TaskWarning("run_dir", "apart", path[:PATH_CHARS])
    size = len(os.fsencode(f"\n{warning.line()}\n"))
    with suppress(OSError):
        size += os.path.getsize(env["FFD_OUTPUT"])
    if size < float(env.get("FFD_OUTPUT_BYTES", "inf")):
        replica.report([warning])
    else:
        notice(RUN_DIR_WARNING.format(path=path))


def _files_below(directory: str, skipped: list[str]) -> Iterator[str]:
    with suppress(OSError), os.scandir(directory) as entries:
        for entry in entries:
            if any(fnmatchcase(entry.name, pattern) for pattern in skipped):
                continue
            if entry.is_dir(follow_symlinks=False):
                yield from _files_below(entry.path, skipped)
            else:
                yield entry.path
