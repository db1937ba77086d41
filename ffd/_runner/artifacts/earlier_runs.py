"""Warn if a stored artifact contains what the same task and item left at its path in an earlier run.

The task wrapper calls `compare_runs` after the upload. An artifact that the program did not touch is fine if it is
*finished work*: an earlier run did the same work and left the same content. The rules are those of
`ffd/plugins/_runtime/shell_wrapper/earlier_runs.sh`.

Each run leaves a `.made` file for the next, with three lines: the work's digest and the artifact's checksum, the path,
and the files that the task wrote, as JSON. The digest is COMMAND.INPUTS (see `core.cache.work_digest`).
"""

from __future__ import annotations

import json
import os
from contextlib import suppress

from ffd._portable.logs_and_caches import is_log_or_cache
from ffd._portable.report_lines import UNKNOWN, Artifact, OldArtifact, Record, TaskWarning
from ffd._runner.artifacts.leftovers import Leftovers
from ffd._runner.setup import Setup


def compare_runs(setup: Setup, name: str, leftovers: Leftovers, records: list[Record]) -> list[Record]:
    """Return `records` without the warning about finished work, or with one about an earlier run's files."""
    work = setup.plan.get("work_digest", "")
    checksum = next((each.sha256 for each in records if isinstance(each, Artifact) and each.name == name), "")
    if not (work and checksum and leftovers.record):
        return records
    path = f"{leftovers.record.removesuffix('.open')}.{setup.env.get('FFD_TASK')}.{setup.env.get('FFD_ITEM')}.made"
    earlier_work, earlier_checksum, earlier_files = _read(path)
    is_finished_work = earlier_checksum == checksum and earlier_work.partition(".")[0] == work.partition(".")[0]

    if OldArtifact(name) in records:  # This warning says that the program did not touch the artifact.
        if is_finished_work:
            records = [each for each in records if each != OldArtifact(name)]
            if earlier_work != work:  # Only INPUTS differs, which matters if the program has used the SDK.
                records.append(OldArtifact(name, has_same_command=True))
        return records

    files = leftovers.files() if os.path.isdir(leftovers.path) and not leftovers.is_checkpoint() else {}
    versions = {}
    for file, signature in files.items():
        with suppress(OSError):
            versions[file] = [*signature, os.lstat(file).st_ctime_ns]  # A fresh copy may keep its source's mtime.
    stale = {file for file, version in versions.items() if earlier_files.get(file) == version}
    written = {file: versions[file] for file in versions if file in stale or leftovers.initial.get(file) != files[file]}
    root = os.path.realpath(leftovers.path)
    results = {file for file in versions if not is_log_or_cache(os.path.relpath(file, root))}
    stale_results = stale & results if results else stale  # If all files look like logs, they are the results.
    if stale_results and not is_finished_work:
        records = [*records, TaskWarning(name, "earlier", min(stale_results))]
        work = UNKNOWN  # The next run must not take this artifact for finished work.
    with suppress(OSError), open(path, "wb") as record:
        record.write(os.fsencode(f"{work} {checksum}\n{leftovers.path}\n{json.dumps(written)}"))
    return records


def _read(path: str) -> tuple[str, str, dict[str, list[int]]]:
    try:
        with open(path, "rb") as record:
            work, checksum = record.readline().decode().split()
            record.readline()
            return work, checksum, json.load(record)
    except (OSError, ValueError):
        return "", "", {}
