"""The registry of tabular trace formats, and format detection from a header row."""

from collections.abc import Iterable

from ffd.simulate.trace.alibaba import ALIBABA
from ffd.simulate.trace.native import NATIVE
from ffd.simulate.trace.sacct import SACCT
from ffd.simulate.trace.swf import SWF
from ffd.simulate.trace.table import column_name
from ffd.simulate.trace.trace_format import TraceFormat

TRACE_FORMATS = {form.name: form for form in (NATIVE, SACCT, ALIBABA, SWF)}


def format_of_header(header: Iterable[str]) -> TraceFormat | None:
    """Return the format whose identifying columns all appear in the header, or None if there is no such format."""
    names = {column_name(name) for name in header}
    return next((form for form in TRACE_FORMATS.values() if form.marks and form.marks <= names), None)
