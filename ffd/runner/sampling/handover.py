"""Pass a pod's samples of GPU, CPU and RAM use to its sidecar, through a file beside the spooled log.

The relay, which runs in the task's container, calls `publish`. The sidecar reads with a `SampleReader`.

The file holds the newest samples and the number of samples so far: `[57, [SAMPLE 38, ..., SAMPLE 57]]`.
"""

from __future__ import annotations

import json
import os
from collections import deque
from collections.abc import Iterable
from contextlib import suppress

from ffd.runner.sampling.merging import KEPT_COUNT, Json, merge

NAME = "use.json"
MAX_BYTES = 1 << 20


def publish(directory: str, samples: Iterable[Json]) -> None:
    """Replace the file after each sample. A full disk only causes a gap."""
    path = f"{directory}/{NAME}"
    newest: deque[str] = deque(maxlen=KEPT_COUNT)
    for count, sample in enumerate(samples, 1):
        newest.append(json.dumps(sample))
        with suppress(OSError):
            with open(f"{path}.new", "w", encoding="ascii") as file:
                os.fchmod(file.fileno(), 0o644)  # The sidecar may run as another user.
                file.write(f"[{count},[{','.join(newest)}]]")
            os.replace(f"{path}.new", path)


class SampleReader:
    """A reader that returns each sample at most once. It skips those from before its start, which may be sent."""

    def __init__(self, directory: str) -> None:
        self._path = f"{directory}/{NAME}"
        self._count = 0
        self.take()

    def take(self) -> Json | None:
        """Return the new samples as one, or None if there are none or the task has damaged the file."""
        try:
            with open(self._path, "rb") as file:
                count, samples = json.loads(file.read(MAX_BYTES))
            new_count, self._count = count - self._count, count
            return merge(samples[-new_count:]) if new_count > 0 else None
        except (OSError, ValueError, TypeError, LookupError, AttributeError, ArithmeticError, RecursionError):
            return None
