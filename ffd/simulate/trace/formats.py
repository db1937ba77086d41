"""The registry of tabular trace formats, and format detection from a header row."""

from __future__ import annotations

from collections.abc import Iterable

from ffd.simulate.trace.alibaba import ALIBABA
from ffd.simulate.trace.native import OURS
from ffd.simulate.trace.sacct import SACCT
from ffd.simulate.trace.swf import SWF
from ffd.simulate.trace.table import column_name
from ffd.simulate.trace.trace_format import Form

FORMS = {form.name: form for form in (OURS, SACCT, ALIBABA, SWF)}


def form_of(header: Iterable[str]) -> Form | None:
    """Return the format whose identifying columns all appear in the header, or None if there is no such format."""
    names = {column_name(name) for name in header}
    return next((form for form in FORMS.values() if form.marks and form.marks <= names), None)
