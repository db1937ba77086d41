"""Replace the NaN and infinite numbers in an output, which JSON does not allow but Python's `json` writes."""

from __future__ import annotations

import re

NULL_WARNING_KEY = "NaN in output "  # with the output's name, the key in `Item.warnings`
NULL_WARNING = "output {name} has null in place of NaN or infinity, which JSON does not support"
_STRING_OR_NON_FINITE = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*"?)|NaN|-?Infinity')


def with_nulls(json_text: str) -> str:
    """Replace each such number with null: `{"acc": 0.9, "auc": NaN}` becomes `{"acc": 0.9, "auc": null}`."""
    if "NaN" not in json_text and "Infinity" not in json_text:
        return json_text
    return _STRING_OR_NON_FINITE.sub(lambda match: match[1] or "null", json_text)
