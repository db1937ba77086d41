"""Keep the task's secrets out of the outputs, checkpoints and metric names that the SDK sends to the daemon."""

from __future__ import annotations

import json
import os
import re
from collections.abc import Mapping
from typing import Any

SECRET_MASK = "***SECRET***"  # the daemon discards an output with this value, and records a warning
MIN_SECRET_CHARS = 6  # shorter secrets occur in ordinary text too often to be detected
# A short word counts as a secret in an output unless it is part of a path or name. Must match `mask_secrets`.
ORDINARY_WORD = r"[A-Za-z][a-z]{,9}"
WHOLE_WORD = r"(?:(?<![\w/.-])|(?<=\\[nt]))%s(?![\w/-]|\.\w)"


def mask_output(text: str) -> str:
    """Replace an encoded output by `SECRET_MASK` if it contains one of the task's secrets."""
    for secret in _secrets().values():
        is_harmless = re.fullmatch(ORDINARY_WORD, secret) and not re.search(WHOLE_WORD % secret, text)
        if not is_harmless and _replace_in_strings(text, secret, SECRET_MASK) != text:
            return json.dumps(SECRET_MASK)
    return text


def mask_names(metrics: Mapping[str, object]) -> Mapping[str, object]:
    """Replace the task's secrets in the names of progress metrics."""
    for secret in _secrets().values() if metrics else ():
        metrics = {name.replace(secret, "***"): value for name, value in metrics.items()}
    return metrics


def hide_secrets(text: str) -> str:
    """Replace the task's secrets in the strings of the JSON `text` with placeholders such as `***SECRET:KEY***`."""
    for name, value in _secrets().items():
        text = _replace_in_strings(text, value, f"***SECRET:{name}***")
    return text


def restore_secrets(value: dict[str, Any] | None) -> dict[str, Any] | None:
    """Undo `hide_secrets` in a decoded checkpoint."""
    for name, secret in _secrets().items():
        value = json.loads(_replace_in_strings(json.dumps(value), f"***SECRET:{name}***", secret))
    return value


def _secrets() -> dict[str, str]:
    names = os.environ.get("FFD_SECRET_NAMES")
    if not names:  # the common case, which every call of `ffd.progress` pays for
        return {}
    values = {name: os.environ.get(name, "").strip() for name in names.split(",")}
    return {name: value for name, value in values.items() if len(value) >= MIN_SECRET_CHARS}


def _replace_in_strings(text: str, old: str, new: str) -> str:
    def replace(match: re.Match[str]) -> str:
        string = json.loads(match[0])
        return json.dumps(string.replace(old, new)) if old in string else match[0]

    return re.sub(r'"[^"\\]*(?:\\.[^"\\]*)*"', replace, text)
