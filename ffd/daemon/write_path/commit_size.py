"""Keep each commit well below the size that a store can write.

SQLite rejects a row above 1 GB, and Postgres rejects a statement above 1 GB, which holds a whole commit. After a
rejected commit, the daemon must reload its state, which is already ahead of the store. The size is therefore limited
before the core sees an input:

* The API rejects a workflow definition above `DocumentLimits.stored_bytes`.
* The inbox ends a batch once its inputs carry `BATCH_BYTES` of data. A commit can store that data several times, for
  example in an event, an item's row and a cached result.
"""

from collections.abc import Callable
from typing import Any

import msgspec

from ffd.core.commands import AnyCommand, Restart, Retry, Submit
from ffd.core.reports import AnyReport, CheckpointReported, OutputsReported, ReplicaExited

BATCH_BYTES = 32 << 20


def _json_bytes(value: Any) -> int:
    """Return the size of `value` as JSON, or 0 if it is empty or cannot be encoded."""
    if not value:
        return 0
    try:
        return len(msgspec.json.encode(value))
    except TypeError, ValueError, RecursionError:
        return 0  # The core rejects such a value, so it is not stored.


def _submission_bytes(command: Submit) -> int:
    """Return the size of a submission's parameters and of its encoded workflow definition."""
    size_bytes = _json_bytes(command.params)
    # The API encodes a large definition in advance, as `draft.row`. Any other definition is small enough to ignore.
    if command.draft:
        size_bytes += len(command.draft.row)
    return size_bytes


_PAYLOAD_BYTES: dict[type, Callable[[Any], int]] = {
    Submit: _submission_bytes,
    # `mended` and `spec` each hold an updated workflow definition.
    Retry: lambda command: BATCH_BYTES if command.mended else 0,  # too slow to measure, so it ends the batch
    Restart: lambda command: BATCH_BYTES if command.spec else 0,
    ReplicaExited: lambda report: _json_bytes(report.outputs),
    OutputsReported: lambda report: _json_bytes(report.outputs),
    CheckpointReported: lambda report: _json_bytes(report.value),
}


def payload_bytes(message: AnyCommand | AnyReport) -> int:
    """Return the size of the user data that a command or report adds to a commit, or 0 if it is always small."""
    measure = _PAYLOAD_BYTES.get(type(message))
    if measure is None:
        return 0
    return measure(message)
