"""Upload each element of a returned `list[File]` or `list[Pickled[T]]`, so that a task can fetch only one of them.

The number of elements is not known in advance, so they cannot be declared as artifacts. The task's own process uploads
them, and the output is a list like that of a fan-out's artifacts. A file's URI ends in its name:

    [{"uri": "ffd://default/9f86...#part-0.csv", "size": 120, "sha256": "9f86..."}, ...]

The daemon recognizes such a list by its form (see `core.workflow.outputs`).
"""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Mapping, Sequence
from typing import Any

from ffd.errors import FfdError
from ffd.portable.notices import notice
from ffd.sdk._authoring.pickled import PICKLED
from ffd.sdk.context import read_env
from ffd.sdk.reporting.local_rank import LOCAL_RANK_VARIABLES, is_first_process

MAX_LIST_ELEMENTS = 1_000  # An expression cannot loop over a longer list.
GANG_HINT = "return one directory as ffd.File, which merges the files of all ranks"
_NOTICE_S = 5.0


def require_single_process(function: str) -> None:
    """End a task that would return a list of files from several processes, which may still be writing to them."""
    env = read_env()
    has_launcher = any(os.environ.get(name, "").isdigit() for name in LOCAL_RANK_VARIABLES)
    has_siblings = has_launcher and os.environ.get("LOCAL_WORLD_SIZE") != "1"
    if env.world_size > 1 or env.rank != env.first_rank or has_siblings:
        sys.exit(f"ffd: error: {function} cannot return a list of files from a gang or a launcher; {GANG_HINT}")


def store(results: Any, lists: Mapping[str, Any], directory: str, function: str) -> Any:
    """Return `results` with the uploaded elements in place of each list. In a gang, only the first process uploads.

    `lists` has the type of each list's elements, by the output's name. Pickles are written to `directory` first.
    """
    if not lists:
        return results
    env = read_env()
    outputs = dict(results) if isinstance(results, dict) else {}
    if env.rank != env.first_rank or not is_first_process():
        return {name: value for name, value in outputs.items() if name not in lists}
    for name, element in lists.items():
        label = f"the output `{name}` of {function}"
        values = outputs.get(name)
        if not isinstance(values, (list, tuple)):
            sys.exit(f"ffd: error: {label} must be a list, which may be empty, but is {values!r:.80}")
        if len(values) > MAX_LIST_ELEMENTS:
            limit = f"more than MAX_LIST_ELEMENTS = {MAX_LIST_ELEMENTS:,}"
            sys.exit(f"ffd: error: {label} has {len(values):,} elements, {limit}; group them into larger parts")
        try:
            outputs[name] = _upload_each(values, element is PICKLED, directory, label)
        except (FfdError, OSError) as error:
            hint = getattr(error, "hint", "")
            sys.exit(f"ffd: error: cannot store {label}: {getattr(error, 'message', error)}; {hint}".removesuffix("; "))
    return outputs


def _upload_each(values: Sequence[Any], are_pickled: bool, directory: str, label: str) -> list[dict[str, Any]]:
    import tempfile
    from urllib.parse import quote

    from ffd.sdk._authoring.pickle_files import dump
    from ffd.sdk._authoring.returned_files import note_returned
    from ffd.sdk.blob_store.client import BlobClient
    from ffd.sdk.blob_store.transfer import upload, uri_of

    client = BlobClient.for_program()
    elements: list[dict[str, Any]] = []
    noticed_s = time.monotonic()

    def report(done: int, total: int) -> None:
        """Print the progress of a long upload, which also keeps `timeout.idle` from stopping the task."""
        nonlocal noticed_s
        if time.monotonic() - noticed_s > _NOTICE_S:
            noticed_s = time.monotonic()
            notice(f"storing {label}: element {len(elements) + 1} of {len(values)}")

    for value in values:
        suffix = ""
        if are_pickled:
            with tempfile.TemporaryDirectory(prefix=".ffd-", dir=directory) as scratch:
                dump(value, f"{scratch}/element", label)  # Without an index in the label, equal values share a blob.
                stored = upload(client, f"{scratch}/element", report)
        elif isinstance(value, (str, os.PathLike)) and os.fspath(value):
            stored = upload(client, value, report)
            note_returned(value)
            suffix = "#" + quote(os.fsencode(os.path.basename(os.path.abspath(value))))
        else:
            sys.exit(f"ffd: error: element {len(elements)} of {label} must be a path, but is {value!r:.80}")
        uri = uri_of(client.project, stored.digest) + suffix
        elements.append({"uri": uri, "size": stored.size, "sha256": stored.sha256})
    return elements
