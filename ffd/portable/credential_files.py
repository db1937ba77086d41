"""Recognize the files and directories that hold credentials.

Everyone who can read a project can download its uploads. Code snapshots, local input directories and a shell's saved
files therefore omit the `CREDENTIAL_NAMES` at any depth. A name such as `train.env` or `ca.pem` proves nothing, so for
those files the content decides.
"""

from __future__ import annotations

import fnmatch
import os
import re

ENV_FILES = ".env*"
CREDENTIAL_NAMES = (
    ENV_FILES,
    ".aws",
    ".boto",
    ".databrickscfg",
    ".git-credentials",
    ".gnupg",
    ".kaggle",
    ".kube",
    ".netrc",
    ".pgpass",
    ".pypirc",
    ".s3cfg",
    ".ssh",
    ".vault-token",
    "id_ecdsa",
    "id_ed25519",
    "id_rsa",
    "kaggle.json",
)
SETTINGS_SUFFIXES = (".env", ".npmrc")
SETTINGS_BYTES = 1 << 20  # how much of such a file is searched
PRIVATE_KEY_SUFFIXES = (".json", ".key", ".pem")
PRIVATE_KEY_BYTES = 16 << 10  # A larger file is taken for data.
_CREDENTIAL_NAME = re.compile("|".join(map(fnmatch.translate, CREDENTIAL_NAMES)))
# A PEM file, or the key of a Google service account
_PRIVATE_KEY = re.compile(r'(?:^|"private_key": *")-----BEGIN [A-Z ]{0,20}PRIVATE KEY-----', re.MULTILINE)
_ASSIGNMENT = re.compile(r"""^[ \t]*(?:export[ \t]+)?([\w./:@-]+)[ \t]*=[ \t]*["']?([^\s"']+)""", re.MULTILINE)
# These follow `core.key_variables.is_key`, which the standalone SDK cannot import. `_auth` is npm's.
_KEY_SETTING = re.compile(
    r"(?:API[_-]?KEY|SECRET|PASSWORD|PASSWD|PASSPHRASE)[_-]?\d{0,3} .{6}"
    r"|(?:TOKEN|KEY|_PAT|_PASS|\b_auth)[_-]?\d{0,3} .{16}"
    r"|(?:URL|URI|DSN|PROXY|ENDPOINT|FIND_LINKS|MIRROR|\bUV_\w*INDEX) .*?"
    r"(?:://[^/:]*:[^/$]+@|(?-i:https?://(?=[a-z._-]*[A-Z0-9])[\w.=-]{16,}:?@))",
    re.IGNORECASE,
)
_URL_LOGIN = re.compile(
    r"""://[^\s/:]*:(?!\$|\d+[?#,;"'])[^\s/]+@(?!sha256:)|https?://(?=[a-z._-]*[A-Z0-9])[\w.=-]{16,}:?@"""
)


def is_credential(name: str) -> bool:
    """Return whether a file or directory with this base name may contain secrets."""
    return _CREDENTIAL_NAME.match(name) is not None


def is_private_key(path: str) -> bool:
    """Return whether a file such as `server.pem` or `account.json` holds a private key."""
    if not path.endswith(PRIVATE_KEY_SUFFIXES):
        return False
    text = _read(path, PRIVATE_KEY_BYTES + 1)
    return len(text) <= PRIVATE_KEY_BYTES and "PRIVATE KEY" in text and _PRIVATE_KEY.search(text) is not None


def key_set_in(path: str) -> str:
    """Return the name of the first key that a file such as `prod.env` or `.npmrc` sets, or "".

    A reference, as in `HF_TOKEN=${HF_TOKEN}`, and a placeholder, as in `HF_TOKEN=<your token>`, are no keys.
    """
    if not path.endswith(SETTINGS_SUFFIXES):
        return ""
    for match in _ASSIGNMENT.finditer(_read(path, SETTINGS_BYTES)):
        name, value = match.groups()
        if value.startswith(("$", "<", "#")):
            continue
        if _KEY_SETTING.search(f"{name} {value}") or _URL_LOGIN.search(value):
            return name
    return ""


def has_credentials(path: str) -> bool:
    """Return whether the content of a file shows that it holds credentials."""
    return is_private_key(path) or bool(key_set_in(path))


def _read(path: str, size_bytes: int) -> str:
    """Return the start of a regular file, or "" if it cannot be read."""
    if not os.path.isfile(path):
        return ""
    try:
        with open(path, "rb") as file:
            return file.read(size_bytes).decode("latin-1").removeprefix("\xef\xbb\xbf")
    except OSError:
        return ""
