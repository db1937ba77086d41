"""Public events keep their names: what each event of the core looks like outside is written down in a golden file.

A line that changes breaks programs that read events. Add a version instead (`ffd/core/views/public_events.py`).
`FFD_GOLDEN=write` writes the file anew, for new types and fields.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import get_args

import msgspec

from ffd.core.events import AnyEvent, subject_of
from ffd.core.views.public_events import FORMS, public_event
from ffd.testing.conformance.store_setup import SAMPLES

GOLDEN = Path(__file__).parents[1] / "golden" / "events.jsonl"


def test_each_event_has_the_form_that_was_promised() -> None:
    lines = []
    for index, event in enumerate(SAMPLES):
        owner = ("research", "llm.4") if subject_of(event).workflow else ("", "")
        made = public_event(12, index, 1_000, event, *owner)
        if made is not None:
            lines.append(msgspec.json.encode(msgspec.structs.replace(made, text="")))  # the text may change
    text = b"\n".join(lines) + b"\n"
    if os.environ.get("FFD_GOLDEN") == "write":
        GOLDEN.write_bytes(text)
    assert text == GOLDEN.read_bytes()


def test_each_kind_of_event_is_published_or_left_out_on_purpose() -> None:
    assert set(FORMS) == set(get_args(AnyEvent))
    types = [form.type for form in FORMS.values() if form is not None]
    assert len(types) == len(set(types))
