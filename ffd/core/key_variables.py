"""Recognize the environment variables that hold a credential (a *key*), so that ffd treats their values as secrets.

`ffd run --env HF_TOKEN` writes `secrets: {HF_TOKEN: "@submitter"}`, and sends the value beside the file. No stored
secret, secret file or Kubernetes Secret can have that name.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

SUBMITTER: Final = "@submitter"
KEY_SUFFIXES: Final = "TOKEN, KEY, SECRET, PASSWORD, URL or the like"  # for messages
MIN_KEY_CHARS: Final = 6  # A shorter value cannot be masked.
MIN_AMBIGUOUS_KEY_CHARS: Final = 16  # `SORT_KEY=timestamp` and `EOS_TOKEN=<|endoftext|>` are no keys.
_KEY_NAME: Final = re.compile(  # Group 1 has the endings that always mean a credential.
    r"(?:(API[_-]?KEY|SECRET|PASSWORD|PASSWD|PASSPHRASE)|TOKEN|KEY|_PAT|_PASS)[_-]?\d{0,3}\Z", re.IGNORECASE
)
# The value of a uv variable identifies a Python environment, so two submitters' values must not share one name.
_ADDRESS_NAME: Final = re.compile(r"(?!UV_).*(?:URL|URI|DSN|PROXY|ENDPOINT)", re.IGNORECASE)
_URL_PASSWORD: Final = re.compile(r"://[^\s/:]*:([^\s/]+)@")  # as in `_portable.masker`, which the core cannot import


def is_key_name(name: str) -> bool:
    """Return whether the name of a variable or an option marks its value as a key, as HF_TOKEN and api-key-2 do."""
    return _KEY_NAME.search(name) is not None


def can_hold_key(name: str) -> bool:
    """Return whether a variable of this name is a key with some value, as HF_TOKEN and DATABASE_URL are."""
    return is_key_name(name) or _ADDRESS_NAME.fullmatch(name) is not None


def is_key(name: str, value: str) -> bool:
    """Return whether a variable holds a key: by its name and its value's length, or as an address with a password."""
    if _ADDRESS_NAME.fullmatch(name):
        return bool(url_passwords(value))
    match = _KEY_NAME.search(name)
    if match is None:
        return False
    return len(value.strip()) >= (MIN_KEY_CHARS if match[1] else MIN_AMBIGUOUS_KEY_CHARS)


def url_passwords(text: str) -> list[str]:
    """Return the passwords of the URLs in a string, such as `pw` for `postgres://ana:pw@db/runs`."""
    return _URL_PASSWORD.findall(text)


def submitter_reference(name: str) -> str:
    """Return the NAME/KEY with which a compiled task refers to the submitter's key `name`."""
    return f"{SUBMITTER}/{name}"


def submitter_keys(references: Iterable[str]) -> set[str]:
    """Return the names of the submitter's keys among some NAME/KEY references."""
    prefix = submitter_reference("")
    return {reference.removeprefix(prefix) for reference in references if reference.startswith(prefix)}
