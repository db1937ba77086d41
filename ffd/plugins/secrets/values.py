"""The rules for a secret's value that apply to both secret files and stored secrets."""

from ffd.portable.masker import MIN_SECRET_CHARS


class MissingSecretWarning(str):
    """A runtime's warning that the secret `name` does not exist.

    It is a `str` because the port `SupportsSecretWarnings` returns strings. Convert it to a plain one to encode it.
    """

    name: str

    @classmethod
    def about(cls, name: str, text: str) -> MissingSecretWarning:
        warning = cls(text)
        warning.name = name
        return warning


def value_of(data: bytes) -> str:
    """Convert the content of a file to a value. Raise UnicodeDecodeError unless it is UTF-8.

    A one-line value loses the final newline that editors add. A longer value keeps it, because formats such as OpenSSH
    keys require it.
    """
    text = data.decode("utf-8-sig").replace("\r\n", "\n").replace("\r", "\n")
    return text if "\n" in text.strip() else text.removesuffix("\n")


def value_warning(name: str, value: str) -> str:
    """Return a warning about a value that is probably wrong, or "". The warning never contains the value."""
    if not value.strip():
        return f"secret {name} is empty"
    if "\n" not in value.strip() and value != value.strip():
        return f"secret {name} starts or ends with a space or an empty line, which tasks receive as part of the value"
    if all(len(line.strip()) < MIN_SECRET_CHARS for line in value.splitlines()):
        return f"secret {name} is not masked in logs, because it has fewer than {MIN_SECRET_CHARS} characters"
    return ""
