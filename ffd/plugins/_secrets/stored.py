"""The records that hold the secrets from `ffd secret set`.

The secret `wandb/key` of the project `research/llm` is the record `secret/research/llm wandb/key`. The record's key is
also the associated data of the encryption, so a value that is copied to another project or name cannot be decrypted.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import anyio.to_thread
import msgspec

from ffd.errors import Refusal
from ffd.plugins._interfaces.records import Records
from ffd.plugins._secrets.keys import SETTING, KeyFile, Keyring, Sealed

SECRETS = "secret/"


class StoredSecret(msgspec.Struct, frozen=True):
    """The content of a record. Rotating the key changes only `sealed`."""

    sealed: Sealed
    updated_by: str
    updated_at_ms: int


def record_key(project: str, name: str) -> str:
    return f"{SECRETS}{project} {name}"


def split_key(key: str) -> tuple[str, str]:
    """Return the project and the NAME/KEY of a record."""
    project, _, name = key.removeprefix(SECRETS).rpartition(" ")
    return project, name


def decode(record: bytes) -> StoredSecret:
    """Decode a record. A damaged one becomes a secret that no key decrypts, so that it can be listed and replaced."""
    try:
        return msgspec.msgpack.decode(record, type=StoredSecret)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return StoredSecret(Sealed("", b"", b""), "", 0)


async def find(records: Records, project: str, names: Iterable[str]) -> dict[str, bytes]:
    """Return the record of each NAME/KEY that is stored for exactly this project."""
    view = await records.cached(SECRETS)
    return {name: view[key] for name in names if (key := record_key(project, name)) in view}


async def decrypt_all(key_file: KeyFile, project: str, found: Mapping[str, bytes]) -> dict[str, str]:
    """Decrypt the result of `find`. Raise `Refusal` (`conflict`) if a value cannot be decrypted."""

    def work() -> dict[str, str]:
        keyring = key_file.read()
        return {name: decrypt(keyring, record_key(project, name), record) for name, record in found.items()}

    return await anyio.to_thread.run_sync(work, abandon_on_cancel=True)


def decrypt(keyring: Keyring, key: str, record: bytes) -> str:
    """Return the value in the record `key`, or raise `Refusal` (`conflict`) with the reason why it is unreadable."""
    sealed, name = decode(record).sealed, split_key(key)[1]
    value = keyring.decrypt(sealed, key)
    if value is not None:
        return value
    if sealed.key_id and sealed.key_id not in keyring:
        raise Refusal(
            f"secret {name} was encrypted with the key {sealed.key_id}, which is not in this daemon's key file",
            code="conflict",
            field=SETTING,
            hint="ask the operator to restore the key, or set the secret again",
        )
    raise Refusal(f"the stored value of secret {name} is damaged", code="conflict", hint="set the secret again")
