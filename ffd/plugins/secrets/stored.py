"""Store the secrets from `ffd secret set` in encrypted form, as named values in the database (`interfaces.records`).

The secret `wandb/key` of the project `research/llm` is the record `secret/research/llm wandb/key`. The personal secret
of the user `ana` is `secret/research/llm wandb/key ana`. The record's key is also the associated data of the
encryption, so a value that is copied to another project, name or user cannot be decrypted.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple
from urllib.parse import quote, unquote

import anyio.to_thread
import msgspec

from ffd.errors import Refusal
from ffd.plugins.interfaces.records import Records
from ffd.plugins.secrets.keys import SETTING, KeyFile, Keyring, Sealed

SECRETS = "secret/"


class StoredSecret(msgspec.Struct, frozen=True):
    """The content of a record. Rotating the key changes only `sealed`."""

    sealed: Sealed
    updated_by: str
    updated_at_ms: int


class SecretId(NamedTuple):
    """What identifies a stored secret. `name` is its NAME/KEY, and `owner` is "" unless the secret is personal."""

    project: str
    name: str
    owner: str = ""


def record_key(project: str, name: str, owner: str = "") -> str:
    key = f"{SECRETS}{project} {name}"
    return f"{key} {quote(owner)}" if owner else key


def split_key(key: str) -> SecretId:
    project, _, rest = key.removeprefix(SECRETS).partition(" ")
    name, _, owner = rest.partition(" ")
    return SecretId(project, name, unquote(owner))


def decode(record: bytes) -> StoredSecret:
    """Decode a record. A damaged one becomes a secret that no key decrypts, so that it can be listed and replaced."""
    try:
        return msgspec.msgpack.decode(record, type=StoredSecret)
    except msgspec.DecodeError, UnicodeDecodeError:
        return StoredSecret(Sealed("", b"", b""), "", 0)


async def find(records: Records, project: str, names: Iterable[str], owner: str = "") -> dict[str, bytes]:
    """Return the records of those `names` that are stored for exactly this project, by record key.

    Without an `owner`, these are the project's secrets. Otherwise, they are that user's personal ones.
    """
    view = await records.cached(SECRETS)
    return {key: view[key] for name in names if (key := record_key(project, name, owner)) in view}


async def personal_names(records: Records, project: str, names: Iterable[str], owner: str) -> tuple[str, ...]:
    """Return those `names` for which the user `owner` has a personal secret in the project."""
    found = await find(records, project, names, owner) if owner else {}
    return tuple(sorted(split_key(key).name for key in found))


async def find_preferring(
    records: Records, project: str, names: Iterable[str], owner: str, personal: Iterable[str]
) -> dict[str, bytes]:
    """Return one record for each stored name: that of `owner` if the name is in `personal`, or else the project's."""
    wanted = set(names)
    own = await find(records, project, wanted.intersection(personal), owner)
    return own | await find(records, project, wanted - {split_key(key).name for key in own})


async def decrypt_all(key_file: KeyFile, found: Mapping[str, bytes]) -> dict[str, str]:
    """Decrypt records, and return the values by NAME/KEY. Raise `Refusal` (`conflict`) if one is unreadable."""

    def work() -> dict[str, str]:
        keyring = key_file.read()
        return {split_key(key).name: decrypt(keyring, key, record) for key, record in found.items()}

    return await anyio.to_thread.run_sync(work, abandon_on_cancel=True)


def decrypt(keyring: Keyring, key: str, record: bytes) -> str:
    """Return the value in the record `key`, or raise `Refusal` (`conflict`) with the reason why it is unreadable."""
    sealed, name = decode(record).sealed, split_key(key).name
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
