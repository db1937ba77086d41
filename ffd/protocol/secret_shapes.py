"""The types that the API uses for stored secrets. None of them holds a value."""

import msgspec

__all__ = ["KeyRotation", "SecretList", "SecretPage"]

SECRET_BYTES = 64 << 10  # the size limit of a value; Linux allows 128 KiB for an environment variable


class SecretPage(msgspec.Struct, frozen=True):
    """A stored secret, without its value.

    Attributes:
        name: NAME/KEY.
        updated_by: The user who set the value.
        key_id: The ID of the key that encrypts the value.
        problem: Why the daemon cannot decrypt the value, or "".
        warnings: After the value was set, what is probably wrong with it.
        updated_by_display_name: In a list, the display name of `updated_by`, or "".
        owner: For a personal secret, the user whose runs get it. It is "" for a secret of the project.
    """

    project: str
    name: str
    updated_by: str = ""
    updated_at_ms: int = 0
    key_id: str = ""
    problem: str = ""
    warnings: tuple[str, ...] = ()
    updated_by_display_name: str = ""
    owner: str = ""


class SecretList(msgspec.Struct, frozen=True):
    """Secrets sorted by project and name. Unless `next` is empty, pass it as `after` to continue."""

    secrets: tuple[SecretPage, ...] = ()
    next: str = ""


class KeyRotation(msgspec.Struct, frozen=True):
    """The result of re-encrypting all secrets.

    Attributes:
        key_id: The ID of the key that now encrypts.
        key_file: The path of the key file on the daemon's machine.
        reencrypted_count: The number of secrets that had another key.
        unreadable_count: The number of secrets that could not be decrypted. They are unchanged.
    """

    key_id: str
    key_file: str
    reencrypted_count: int = 0
    unreadable_count: int = 0
