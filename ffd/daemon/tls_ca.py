"""The certificate authority (CA) file, `daemon.tls_ca`, that tasks use to verify the daemon's TLS certificate.

The file can change while the daemon runs, for example when a self-signed certificate is renewed. Each task receives the
file's current contents at launch.
"""

import os
import ssl
from pathlib import Path
from typing import Any

from ffd.errors import WrongSettings


class CaBundle:
    """A CA certificate file that is reloaded when it changes.

    The constructor raises WrongSettings if the file is unusable. If the file becomes unusable later, a warning is
    logged and the previous contents stay in use.
    """

    def __init__(self, path: str, log: Any) -> None:
        self._path = path
        self._log = log
        self._version = self._file_version()
        self._text = self._read()

    def text(self) -> str:
        """Return the certificates in PEM format, reloading the file if it has changed."""
        version = self._file_version()
        if version != self._version:
            self._version = version
            try:
                self._text = self._read()
            except WrongSettings as error:
                self._log.warning(
                    "failed to reload the CA certificate; tasks will receive the previous version", error=error.message
                )
        return self._text

    def _file_version(self) -> tuple[int, int, int] | None:
        try:
            status = os.stat(self._path)
        except OSError:
            return None
        return status.st_ino, status.st_mtime_ns, status.st_size

    def _read(self) -> str:
        try:
            text = Path(self._path).read_text("ascii")
            ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=text)
        except (OSError, ValueError) as error:  # SSLError is a subclass of OSError
            reason = getattr(error, "strerror", "") or error
            hint = "set daemon.tls_ca to a PEM file that contains only certificates"
            raise WrongSettings(f"cannot use {self._path}: {reason}", field="daemon.tls_ca", hint=hint) from None
        return text
