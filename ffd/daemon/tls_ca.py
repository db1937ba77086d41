"""The authority behind the daemon's certificate (`daemon.tls_ca`), given to each task that starts.

A certificate is renewed while the daemon runs, and so is one that vouches for itself: tasks get what the file says now.
"""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Any

from ffd.errors import WrongSettings


class Authority:
    """WrongSettings: the file cannot be used. Later such a change is logged, and the text before it counts."""

    def __init__(self, path: str, log: Any) -> None:
        self._path = path
        self._log = log
        self._seen = self._look()
        self._text = self._read()

    def text(self) -> str:
        """PEM; "" = tasks need none."""
        seen = self._look()
        if seen != self._seen:
            self._seen = seen
            try:
                self._text = self._read()
            except WrongSettings as error:
                self._log.warning("tasks get the authority as it was", error=error.message)
        return self._text

    def _look(self) -> tuple[int, int, int] | None:
        try:
            status = os.stat(self._path)
        except OSError:
            return None
        return status.st_ino, status.st_mtime_ns, status.st_size

    def _read(self) -> str:
        try:
            text = Path(self._path).read_text("ascii")
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
        except (OSError, ValueError) as error:  # an SSLError is an OSError
            why = getattr(error, "strerror", "") or error
            hint = "name a PEM file with certificates and nothing else"
            raise WrongSettings(f"cannot use {self._path}: {why}", field="daemon.tls_ca", hint=hint) from None
        return text
