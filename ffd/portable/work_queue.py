"""The limits of `ffd.work_queue`, which the SDK and the daemon both apply, and the response that a worker gets."""

from typing import NamedTuple

MAX_VALUES_COUNT = 100_000  # each value costs two events and a commit
MAX_ERROR_CHARS = 300
MAX_LABEL_CHARS = 203  # the two ends of a long value, and "..."
MAX_NEXT_LABELS_COUNT = 256  # in one request
MAX_INPUTS_COUNT = 20  # the inputs whose versions are compared; each is written with every value
MAX_INPUT_CHARS = 100  # of a name or a version
INPUTS_VARIABLE = "FFD_BUCKET_VERSIONS"  # passes `ValueRequest.inputs` as JSON, from the task wrapper to the SDK


class TakenValue(NamedTuple):
    """The next value of a work queue. See `ffd.protocol.work_queue.TakenValue` for the fields."""

    position: int
    stop_reason: str = ""
    interrupted: int = -1
    error: str = ""
