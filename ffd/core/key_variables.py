"""Recognize the environment variables that hold a credential (a *key*), so that ffd treats their values as secrets.

`ffd run --env HF_TOKEN` writes `secrets: {HF_TOKEN: "@submitter"}` in the workflow file, and sends the value
separately. No stored secret, secret file or Kubernetes Secret can be named `@submitter`.

A compiled task names each secret by a *reference* of the form SECRET/FIELD, such as `wandb/api-key`. For the example
above, the reference is `@submitter/HF_TOKEN`.
"""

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
_ADDRESS_NAME: Final = re.compile(r".*(?:URL|URI|DSN|PROXY|ENDPOINT|FIND_LINKS|MIRROR)|UV_\w*INDEX", re.IGNORECASE)
# A password, or a token in place of the user's name: long, and with a digit or a capital, unlike `our-organization`.
# `portable.masker`, which the core cannot import, has the same pattern.
_URL_PASSWORD: Final = re.compile(r"://[^\s/:]*:([^\s/]+)@|https?://(?=[a-z._-]*[A-Z0-9])([\w.=-]{16,}):?@")
# Under any other name, these have no login: `docker://python:3.12@sha256:…`, `http://db:80,me@lab` and `://me:$PASS@`.
# `portable.credential_files` has the same pattern.
_URL_LOGIN: Final = re.compile(
    r"""://[^\s/:]*:(?!\$|\d+[?#,;"'])[^\s/]+@(?!sha256:)|https?://(?=[a-z._-]*[A-Z0-9])[\w.=-]{16,}:?@"""
)


def is_key_name(name: str) -> bool:
    """Return whether the name of a variable or an option marks its value as a key, as HF_TOKEN and api-key-2 do."""
    return _KEY_NAME.search(name) is not None


def can_hold_key(name: str) -> bool:
    """Return whether a variable's name suggests a key, as HF_TOKEN and DATABASE_URL do. Others need `has_login`."""
    return is_key_name(name) or _ADDRESS_NAME.fullmatch(name) is not None


def is_key(name: str, value: str) -> bool:
    """Return whether a variable holds a key: by its name and its value's length, or as an address with a password."""
    if _ADDRESS_NAME.fullmatch(name):
        return bool(url_passwords(value))
    if has_login(value):
        return True
    match = _KEY_NAME.search(name)
    if match is None:
        return False
    return len(value.strip()) >= (MIN_KEY_CHARS if match[1] else MIN_AMBIGUOUS_KEY_CHARS)


def has_login(value: str) -> bool:
    """Return whether a value has a URL with a password or token, which makes it a key under any name.

    A value with several lines, such as an exported shell function, does not count. Logs would mask each of its lines.
    """
    return "@" in value and "\n" not in value.strip() and _URL_LOGIN.search(value) is not None


def url_passwords(text: str) -> list[str]:
    """Return the passwords of the URLs in a string, such as `pw` for `postgres://ana:pw@db/runs`.

    A token without a user's name, as in `https://TOKEN@github.com/a/b`, counts as a password.
    """
    return [password or token for password, token in _URL_PASSWORD.findall(text)]


def submitter_reference(name: str) -> str:
    """Return the reference to the submitter's variable `name`, such as `@submitter/HF_TOKEN`."""
    return f"{SUBMITTER}/{name}"


def submitter_keys(references: Iterable[str]) -> set[str]:
    """Return the variable's name from each reference that starts with `@submitter/`."""
    prefix = submitter_reference("")
    return {reference.removeprefix(prefix) for reference in references if reference.startswith(prefix)}
