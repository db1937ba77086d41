"""Compare an artifact with what the same task and item left at its path in an earlier run.

    run 1    writes four shards. The record `.made` gets the work's digest, the checksum and those four files.
    run 2    has the same digest and writes nothing. The checksum is the same, so it has skipped *finished work*.
    run 3    writes two shards. The other two are still as in the record, which is reported, except for logs and caches
             beside other files.

The digest is COMMAND.INPUTS (see `core.cache.work_digest`). A doubted artifact is never recorded as finished work, so
running the task again does not clear the doubt. Files that the task never wrote, such as .gitkeep, are not listed.
"""

from __future__ import annotations

import json
import os
from contextlib import suppress

from ffd.portable.checksums import read_record, write_record
from ffd.portable.logs_and_caches import is_log_or_cache
from ffd.portable.report_lines import UNKNOWN, OldArtifact, Record, TaskWarning
from ffd.runner.artifacts.leftovers import OPEN, Leftovers


def compare_runs(
    name: str, leftovers: Leftovers, work: str, checksum: str, is_untouched: bool, has_company: bool = False
) -> list[Record]:
    """Return the warning about an artifact that the program did not touch, or that has an earlier run's files.

    `has_company` means that other items of this run have filled the directory too, so no file has a known writer.
    """
    if not (work and leftovers.record):
        return [OldArtifact(name)] if is_untouched else []
    checksum = checksum or UNKNOWN
    record = f"{leftovers.record.removesuffix(OPEN)}.{leftovers.env['FFD_TASK']}.{leftovers.env['FFD_ITEM']}.made"
    head, _, lines = read_record(record) or ("", "", [])
    earlier_work, _, earlier_checksum = head.partition(" ")

    is_listed = os.path.isdir(leftovers.path) and not leftovers.is_checkpoint() and not has_company
    files = leftovers.files() if is_listed else {}
    versions = {}
    for file, signature in files.items():
        with suppress(OSError):  # The ctime matters, because a fresh copy may keep its source's mtime.
            versions[file] = [*signature, os.stat(file, follow_symlinks=not leftovers.is_stored).st_ctime_ns]
    earlier_files = leftovers.parse_files(lines, versions)
    stale = {file for file, version in versions.items() if earlier_files.get(file) == version}
    # A shared directory's checksum changes as other items fill it, so it is enough that the listed files are intact.
    has_own_files = is_listed and is_untouched and bool(leftovers.item_record) and stale == earlier_files.keys()
    has_same_command = earlier_work.partition(".")[0] == work.partition(".")[0]
    is_finished_work = has_same_command and (earlier_checksum == checksum or has_own_files)

    if is_untouched:
        if not is_finished_work:
            return [OldArtifact(name)]
        # If only INPUTS differs, that matters only to a program that has used the SDK.
        return [] if earlier_work == work else [OldArtifact(name, has_same_command=True)]

    warnings: list[Record] = []
    root = leftovers.root()
    results = {file for file in versions if not is_log_or_cache(file.removeprefix(root).lstrip("/"))}
    stale_results = stale & results if results else stale  # If all files look like logs, they are the results.
    if stale_results and not is_finished_work:
        warnings.append(TaskWarning(name, "earlier", min(stale_results).partition("\n")[0]))
        work = UNKNOWN  # The next run must not take this artifact for finished work.
    written = {file: versions[file] for file in versions if file in stale or leftovers.initial.get(file) != files[file]}
    write_record(record, f"{work} {checksum}", leftovers.path, [json.dumps(written)])
    return warnings
