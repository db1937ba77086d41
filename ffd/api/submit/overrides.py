"""Apply new parameter values to stored ones. Repeats, schedules, retries and restarts all follow this rule."""

from typing import Any

from msgspec.structs import replace

from ffd.protocol.shapes import Submission


def with_params(stored: Submission, params: dict[str, Any], params_text: dict[str, str]) -> Submission:
    """Return `stored` with new parameter values. The parameters that have no new value keep their stored one.

    A new value replaces the stored one, whether either is typed (`params`) or text (`params_text`).
    """
    changed = params.keys() | params_text.keys()
    kept = {name: value for name, value in stored.params.items() if name not in changed}
    kept_text = {name: text for name, text in stored.params_text.items() if name not in changed}
    return replace(stored, params=kept | params, params_text=kept_text | params_text)
