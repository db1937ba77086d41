"""The keys that encrypt stored secrets. They are kept in a file, never in the store.

The file has one key of at least 32 characters per line:

    kq3v...    the first key encrypts
    b81x...    the other keys only decrypt

HKDF-SHA256 derives two values from each line: an AES-256-GCM key, and a public ID that is stored with each ciphertext.
The file is read on every use, so restoring or changing it needs no restart.
"""

import os
import secrets
import threading
from pathlib import Path
from typing import NamedTuple

from ffd.errors import Refusal
from ffd.host.atomic_file import replace_file

SECRET_KEYS_FILE = "secret.keys"  # in the state directory
MIN_KEY_CHARS = 32
KEY_FILE_BYTES = 64 << 10
NONCE_BYTES = 12
SETTING = "daemon.secret_keys_file"
_WRITING = threading.Lock()  # Without it, one of two keys that are added at the same time could be lost.


class Sealed(NamedTuple):
    """An encrypted value. It is stored by field position."""

    key_id: str
    nonce: bytes
    ciphertext: bytes


class Keyring:
    """The keys of one key file. `current_id` identifies the key that encrypts."""

    def __init__(self, lines: list[bytes]) -> None:
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM
        from cryptography.hazmat.primitives.hashes import SHA256
        from cryptography.hazmat.primitives.kdf.hkdf import HKDF

        derived = (HKDF(SHA256(), 38, salt=None, info=b"ffd stored secrets 1").derive(line) for line in lines)
        self._ciphers = {each[32:].hex(): AESGCM(each[:32]) for each in derived}
        self.current_id = next(iter(self._ciphers))

    def __contains__(self, key_id: str) -> bool:
        return key_id in self._ciphers

    def encrypt(self, value: str, context: str) -> Sealed:
        """Encrypt `value` so that it can be decrypted only with the same `context`."""
        nonce = os.urandom(NONCE_BYTES)
        ciphertext = self._ciphers[self.current_id].encrypt(nonce, value.encode(), context.encode())
        return Sealed(self.current_id, nonce, ciphertext)

    def decrypt(self, sealed: Sealed, context: str) -> str | None:
        """Return the value, or None if its key is missing, or if the ciphertext or the context has changed."""
        from cryptography.exceptions import InvalidTag

        try:
            return self._ciphers[sealed.key_id].decrypt(sealed.nonce, sealed.ciphertext, context.encode()).decode()
        except KeyError, InvalidTag, ValueError:
            return None


class KeyFile(NamedTuple):
    """The location of the keys. The methods block, and raise `Refusal` (`conflict`) if the file is unusable.

    Attributes:
        path: The file, or None if the operator must provide one before secrets can be stored.
        is_generated: Whether ffd adds keys to the file. It never writes to a file that the operator provides.
    """

    path: Path | None = None
    is_generated: bool = False

    def read(self) -> Keyring:
        return Keyring(self._lines())

    def is_missing(self) -> bool:
        """Return whether the file is one that ffd generates, and does not exist."""
        return self.is_generated and self.path is not None and not os.path.lexists(self.path)

    def create_if_missing(self) -> None:
        with _WRITING:
            if self.is_missing():
                self._write_new_key()

    def add_key(self) -> None:
        """Durably make a new random key the first one in the file. Keep the others."""
        with _WRITING:
            self._write_new_key()

    def _write_new_key(self) -> None:
        assert self.path is not None and self.is_generated
        lines = [secrets.token_urlsafe(32).encode(), *(() if self.is_missing() else self._lines())]
        content = b"\n".join(lines) + b"\n"
        if len(content) > KEY_FILE_BYTES:
            raise _unusable(f"the key file {self.path} is full", "remove the keys that no backup needs any more")
        path = self.path.resolve()
        try:
            replace_file(path, content, durable=True, mode=0o600)
        except OSError as error:
            raise _unusable(f"cannot write the key file {path}: {error.strerror}", "") from None

    def _lines(self) -> list[bytes]:
        if self.path is None:
            raise _unusable(
                "this daemon has no key file for secrets, and generates none because its store can be shared",
                f"ask the operator to set {SETTING} to a file that every head node has",
            )
        try:
            with self.path.open("rb") as file:
                content = file.read(KEY_FILE_BYTES + 1)
        except OSError as error:
            message = f"cannot read the key file {self.path}: {error.strerror}"
            raise _unusable(message, "restore the file, and let the daemon's user read it") from None
        lines = content.split()
        if not lines or min(map(len, lines)) < MIN_KEY_CHARS or len(content) > KEY_FILE_BYTES:
            raise _unusable(
                f"the key file {self.path} is empty, too large, or contains a key that is too short",
                f"write one key of at least {MIN_KEY_CHARS} characters per line, e.g. from `openssl rand -base64 32`",
            )
        return lines


def _unusable(message: str, hint: str) -> Refusal:
    return Refusal(message, code="conflict", field=SETTING, hint=hint)
