"""Read secrets from the files `<directory>/NAME/KEY`, and warn about files that are probably wrong."""

from __future__ import annotations

from pathlib import Path

from ffd.contexts import user_path
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.local.mask_secrets import MIN_SECRET_CHARS, spellings


def read_secret(directory: Path | None, name: str) -> str:
    """Read the secret `name` (NAME/KEY). If `directory` is None, use the default directory.

    A one-line value loses the final newline that editors add. A longer value keeps it, because formats such as OpenSSH
    keys require it. The value is not cached, because it may change between launches.
    """
    path = (directory or user_path().with_name("secrets")) / name
    try:
        text = path.read_text(encoding="utf-8-sig")
    except FileNotFoundError:
        raise Unstartable(f"secret {name} does not exist; write its value to {path}") from None
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", "the file does not contain valid text")
        raise Unstartable(f"cannot read secret {name} from {path}: {reason}") from None
    return text if "\n" in text.strip() else text.removesuffix("\n")


def secret_warning(directory: Path | None, name: str) -> str:
    """Return a warning about the secret's file, or "" if it looks right. The warning never contains the value."""
    try:
        value = read_secret(directory, name)
    except Unstartable as error:
        return str(error)
    if not value.strip():
        return f"secret {name} is empty"
    if "\n" not in value.strip() and value != value.strip():
        return f"secret {name} starts or ends with a space or an empty line, which tasks receive as part of the value"
    if not spellings(value):
        return f"secret {name} is not masked in logs, because it has fewer than {MIN_SECRET_CHARS} characters"
    return ""
