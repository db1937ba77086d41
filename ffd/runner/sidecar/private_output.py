"""Keep secrets out of the container's termination message, which anyone who may read the pod can see.

The kubelet copies $FFD_OUTPUT to the pod's status even if the container was killed. A program with secrets therefore
writes to another file, and only its masked content reaches the original.
"""

from __future__ import annotations

import os

from ffd.portable.masker import mask_outputs

TAIL_BYTES = 1 << 20  # Far more than the 4 KiB that the kubelet keeps.


class PrivateOutput:
    """The file that replaces $FFD_OUTPUT for this process and its children. Creating it can raise OSError."""

    def __init__(self, secrets: list[str]) -> None:
        self._secrets = secrets
        self._public_path = os.environ["FFD_OUTPUT"]
        self._path = f"{os.environ['FFD_SPOOL_DIR']}/.output"
        open(self._path, "wb").close()
        os.environ["FFD_OUTPUT"] = self._path

    def publish(self) -> None:
        """Append the masked content to the original file."""
        if not os.path.isfile(self._path):  # The program has deleted it.
            return
        with open(self._path, "rb") as file:
            file.seek(max(0, os.path.getsize(self._path) - TAIL_BYTES))
            content = file.read(TAIL_BYTES)
        with open(self._public_path, "ab") as file:
            file.write(mask_outputs(content, self._secrets))
