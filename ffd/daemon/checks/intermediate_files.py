"""Notice what a run's later tasks do to the outputs of its cached tasks, so that this does not look like an edit.

    prep     writes features.tmp and status.json
    train    reads features.tmp, and overwrites status.json     status.json is *taken over*
    clean    deletes features.tmp                               features.tmp is *used up*

A file that was taken over is no longer part of the result of `prep`. A file is used up by a deletion or by an update in
place. `prep` need not run again to restore it, as long as the tasks that need `prep` are cache hits too.

A change counts as a task's work if it happened while the task ran, and the task was seen to write the file or names it.
"""

import os
import re
from collections.abc import Callable, Mapping
from contextlib import suppress
from fnmatch import translate
from functools import cache, partial
from hashlib import blake2b
from itertools import islice
from pathlib import PurePath
from typing import Literal

import msgspec

from ffd.core.workflow.live import LiveWorkflow
from ffd.core.workflow.same_work import without_file_versions
from ffd.host.file_changes.sources import Disk, compare, has_only_grown
from ffd.host.file_changes.versions import FileVersion, decode_version
from ffd.portable.program_files import has_name

PATTERNS_COUNT = 50
NAMED_LEVELS_COUNT = 3  # A task may name a file by its directory, or by that directory's parent.
_PATTERN = re.compile(r"(?<![\w.*-])(?:[\w.-]{1,100}\*|\*[\w.-])[\w.-]{0,100}")  # such as *.tmp or shard-*

Change = Literal["deleted", "updated", "replaced"]


def changes_by_task(
    disk: Disk, outputs: Mapping[str, str], text: str, logged: Mapping[str, bool], started_ns: int
) -> dict[str, Change]:
    """Return what a task has done to `outputs`, which are versions by path. This blocks.

    `text` is the task's command with its scripts, and `started_ns` is its start. `logged` has the paths that it was
    seen to write, each with whether the write built on the old content.
    """
    is_named = _name_test(text)
    changes: dict[str, Change] = {}
    for path, encoded in outputs.items():
        version = decode_version(path, encoded)
        if not isinstance(version, FileVersion) or not (path in logged or is_named(path)):
            continue
        with suppress(OSError):
            verdict = compare(disk, path, version)
            if verdict == "same" or _changed_ns(disk, path) < started_ns:
                continue
            if verdict == "gone":
                changes[path] = "deleted"
            elif logged.get(path) or has_only_grown(disk, path, version):
                changes[path] = "updated"
            else:
                changes[path] = "replaced"
    return changes


def dependents_digest(live: LiveWorkflow, task: str) -> str:
    """Return a digest of the work of the tasks that need `task`, or "" if one of them may run in any case."""
    dependents = [live.dag.tasks[name] for name, _ in live.dag.vertices[task].children]
    if any(each.cache is None or each.cache.ttl_ms for each in dependents):
        return ""
    work = ([without_file_versions(each) for each in dependents], live.row.params, live.row.code, live.row.file_digests)
    return blake2b(msgspec.msgpack.encode(work), digest_size=8).hexdigest()


def _name_test(text: str) -> Callable[[str], bool]:
    """Return a function that tells whether `text` names a file, its directory or a pattern that matches it."""
    patterns = islice(dict.fromkeys(_PATTERN.findall(text)), PATTERNS_COUNT)
    matcher = re.compile("|".join(map(translate, patterns)))
    is_in_text = cache(partial(has_name, text))

    def is_named(path: str) -> bool:
        names = PurePath(path).parts[-NAMED_LEVELS_COUNT:]
        return any(is_in_text(name) or matcher.fullmatch(name) for name in names if name != "/")

    return is_named


def _changed_ns(disk: Disk, path: str) -> int:
    """Return when a file last changed or, if it is gone, the nearest directory that is left."""
    while path and not os.path.exists(os.path.join(disk.root, path)):
        path = os.path.dirname(path)
    return disk.changed_ns(path)
