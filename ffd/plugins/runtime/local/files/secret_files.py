"""Read secrets from the files `<directory>/NAME/KEY`, and warn about files that are probably wrong."""

from pathlib import Path

from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.secrets.values import MissingSecretWarning, value_of, value_warning
from ffd.portable.contexts import user_path


class _MissingSecret(Unstartable):
    """Raised when a secret has no file."""


def read_secret(directory: Path | None, name: str) -> str:
    """Read the secret `name` (NAME/KEY). If `directory` is None, use the default directory.

    The value is not cached, because it may change between launches.
    """
    path = (directory or user_path().with_name("secrets")) / name
    try:
        return value_of(path.read_bytes())
    except FileNotFoundError:
        message = f"secret {name} does not exist; write its value to {path}, or run `ffd secret set {name}`"
        raise _MissingSecret(message) from None
    except (OSError, UnicodeDecodeError) as error:
        reason = getattr(error, "strerror", "the file does not contain valid text")
        raise Unstartable(f"cannot read secret {name} from {path}: {reason}") from None


def secret_warning(directory: Path | None, name: str) -> str:
    """Return a warning about the secret's file, or "" if it looks right. The warning never contains the value."""
    try:
        value = read_secret(directory, name)
    except _MissingSecret as error:
        return MissingSecretWarning.about(name, str(error))
    except Unstartable as error:
        return str(error)
    return value_warning(name, value)
