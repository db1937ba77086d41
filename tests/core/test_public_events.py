"""Compare the public format of every event with a golden file.

Changing an existing line breaks event consumers. Add a new version in `ffd/views/public_events.py` instead. After
adding a type or field, regenerate the file with `FFD_GOLDEN=write`.
"""

import os
from pathlib import Path
from typing import get_args

import msgspec

from ffd.core.events import AnyEvent, subject_of
from ffd.testing.conformance.store_setup import SAMPLES
from ffd.views.public_events import FORMS, public_event

GOLDEN = Path(__file__).parents[1] / "golden" / "events.jsonl"


def test_public_events_match_golden_file() -> None:
    lines = []
    for index, event in enumerate(SAMPLES):
        owner = ("research", "llm.4") if subject_of(event).workflow else ("", "")
        published = public_event(12, index, 1_000, event, *owner)
        if published is not None:
            # The human-readable text is not part of the stable format.
            lines.append(msgspec.json.encode(msgspec.structs.replace(published, text="")))
    text = b"\n".join(lines) + b"\n"
    if os.environ.get("FFD_GOLDEN") == "write":
        GOLDEN.write_bytes(text)
    assert text == GOLDEN.read_bytes()


def test_every_event_type_is_published_or_explicitly_excluded() -> None:
    assert set(FORMS) == set(get_args(AnyEvent))
    types = [form.type for form in FORMS.values() if form is not None]
    assert len(types) == len(set(types))
