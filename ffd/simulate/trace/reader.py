"""A table of jobs -> a `Workload`. Each row becomes a row of our columns, that a document, and each different document
is compiled once. All faults are reported, each with line and column.
"""

from __future__ import annotations

import csv
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from ffd.core.document import Fault, compile_document
from ffd.core.spec import Spec
from ffd.plugins.simulated_task import Behaviour
from ffd.simulate.diagnostics import FaultList, TooMany, did_you_mean
from ffd.simulate.trace.cells import LONGEST_S, Cell, instant_ms, one_line, seconds_ms, whole
from ffd.simulate.trace.formats import FORMS, form_of
from ffd.simulate.trace.native import ALIASES, COLUMNS, NAME, NUMBERS, OURS, PER_ROW, PLACES, task_of, value_of
from ffd.simulate.trace.table import Table, column_name
from ffd.simulate.trace.trace_format import Cluster, Form, LeftOut, Row
from ffd.simulate.workload import Workload, declare

NAMES_COUNT = 10_000  # different names that are kept; jobs with further ones are called by the first
ROWS_COUNT = 20_000_000
DEFAULT_PROJECT = "default"
KNOWN = frozenset(name for form in FORMS.values() for name in form.columns)


def read_csv(lines: Iterable[str], filename: str, *, node_gpus: int = 8, knows: bool = False) -> Workload:
    """The workload of a trace. `node_gpus`: GPUs of the largest node; `knows`: the scheduler is told how long each job
    will take. Raises InputFaults."""
    return read_table(lines, filename, cluster=Cluster(gpus=node_gpus), knows=knows)


def read_table(
    lines: Iterable[str], filename: str, *, cluster: Cluster, form: Form | None = None, knows: bool = False
) -> Workload:
    """The same of any form of table: by its header, unless `form` is given."""
    reader = _Reader(lines, filename, cluster, form, knows)
    with suppress(TooMany):
        reader.read()
    reader.faults.refuse()
    return reader.workload


class _Reader:
    def __init__(self, lines: Iterable[str], filename: str, cluster: Cluster, form: Form | None, knows: bool) -> None:
        self.faults = FaultList(filename)
        self.workload = Workload(begins_with_first=True)
        self._cluster = cluster
        self._knows = knows
        self._form = form or OURS
        self._is_given = form is not None
        self._table = Table(lines, KNOWN, has_header=not self._form.header)
        self._header: list[str] = list(self._form.header)
        self._first_ms = -1  # instant of the first row
        self._shapes: dict[tuple[Any, ...], int] = {}
        self._specs: dict[tuple[Any, ...], Spec] = {}
        self._names: set[str] = set()

    # ---------------------------------------------------------------------------------------------------- rows

    def read(self) -> None:
        left_out: Counter[str] = Counter()
        rows = iter(self._table)
        try:
            if not self._header:
                self._read_header(next(rows, None))
            if self.faults.count:
                return
            for row in rows:
                try:
                    self._take(self._row(row))
                except LeftOut as reason:
                    left_out[str(reason)] += 1
                except Cell as fault:
                    self._report(fault)
        except csv.Error as error:
            self._report(Cell("", f"not CSV: {error}"))
        if not (len(self.workload) or left_out or self.faults.count):
            self.faults.add(Fault("the trace holds no job", line=1, column=1))
        if left_out:
            told = ", ".join(f"{what} ({count:,})" for what, count in left_out.most_common())
            self.workload.notes.append(f"left out of the trace: {told}")
        if self._cluster.missing:
            names = ", ".join(sorted(self._cluster.missing)[:5])
            self.workload.notes.append(f"the cluster has no GPUs of a model that jobs had ({names}): they take any")

    def _read_header(self, names: list[str] | None) -> None:
        if names is None:
            hint = f"the first line names the columns: {', '.join(COLUMNS[:4])}, ..."
            self._report(Cell("", "the file is empty", hint))
            return
        if not self._is_given:
            self._form = form_of(names) or OURS
        self._header = [column_name(name) for name in names]
        if self._form is OURS:
            self._header = [ALIASES.get(name, name) for name in self._header]
            self._check_ours(names)
        missing = [group for group in self._form.needs if not set(group) & set(self._header)]
        if missing and self._form.hint:
            self._report(Cell("", f"no column {', '.join(' or '.join(group) for group in missing)}", self._form.hint))
            return
        for group in missing:
            hint = did_you_mean(group[0], [name for name in names if name.strip()])
            self._report(Cell("", f"no column `{group[0]}`", hint))

    def _check_ours(self, names: list[str]) -> None:
        """A column that is nearly one of ours is a mistake; others are not for us."""
        others = []
        for at, (name, known_as) in enumerate(zip(names, self._header, strict=True)):
            if known_as in COLUMNS and known_as in self._header[:at]:
                self._report(Cell(known_as, f"the column `{known_as}` stands twice"), at)
            elif known_as and known_as not in COLUMNS:
                hint = did_you_mean(known_as, (*COLUMNS, *ALIASES))
                if hint.startswith("did you mean"):
                    self._report(
                        Cell(known_as, f"unknown column `{name.strip()}`", f"{hint} If not, remove the column"), at
                    )
                others.append(name.strip())
        if others:
            self.workload.notes.append(f"columns of the trace that say nothing here: {', '.join(others)}"[:200])

    def _row(self, row: list[str]) -> Row:
        """The row in our columns."""
        surplus = len(row) - len(self._header)
        if surplus > 0 and self._table.separator == "|" and "jobname" in self._header:  # the name itself has some `|`
            at = self._header.index("jobname")
            row[at : at + surplus + 1] = ["|".join(row[at : at + surplus + 1])]
        elif surplus > 0 and not any(map(str.strip, row[len(self._header) :])):
            del row[len(self._header) :]
        if len(row) != len(self._header):
            raise Cell("", f"{len(row)} cells, the header names {len(self._header)} columns")
        if self._form is not OURS:
            return self._form.cells(dict(zip(self._header, map(str.strip, row), strict=True)), self._cluster)
        cells = dict(zip(self._header, row, strict=True))
        return {
            name: self._table.number(name, cell) if name in NUMBERS else cell
            for name, cell in cells.items()
            if name in COLUMNS
        }

    def _take(self, cells: Row) -> None:
        """Add the job."""
        try:
            at_ms = self._instant(cells["submit_s"])
            length_ms = seconds_ms("duration_s", cells["duration_s"])
            code = whole("exit_code", cells["exit_code"], 255) if cells.get("exit_code") else 0
        except Cell as fault:
            self._report(fault)
            self._report_others(cells, fault.column)
            return
        key: tuple[Any, ...] = tuple(cell for name, cell in cells.items() if name not in PER_ROW)
        if self._knows:
            key += (length_ms,)
        shape = self._shapes.get(key)
        if shape is None:
            shape = self._shapes[key] = self._shape(cells, length_ms)
        if shape >= 0:
            self.workload.add(at_ms, shape, Behaviour(length_ms, code) if code else length_ms)
        if len(self.workload) > ROWS_COUNT:
            raise Cell("", f"more than {ROWS_COUNT} rows (limit ROWS_COUNT)")

    def _instant(self, text: str) -> int:
        at_ms = instant_ms("submit_s", text)
        if self._first_ms < 0:
            self._first_ms = at_ms
        if abs(at_ms - self._first_ms) > LONGEST_S * 1_000:
            raise Cell("submit_s", f"{text[:40]} is more than ten years from the first row")
        return at_ms

    def _report_others(self, cells: Row, reported: str) -> None:
        """The other faults of a row of which the first is reported."""
        for column in PER_ROW[PER_ROW.index(reported) + 1 :]:
            with suppress(KeyError):
                try:
                    if column == "duration_s":
                        seconds_ms(column, cells[column])
                    elif cells[column]:
                        whole(column, cells[column], 255)
                except Cell as fault:
                    self._report(fault)
        self._shape(cells, 0)

    def _report(self, fault: Cell, at: int = -1) -> None:
        """Points at a cell, by its number or its column; or at the start of the row."""
        column = fault.column if fault.column in self._header else self._form.source_of(fault.column, self._header)
        if at < 0 and column in self._header:
            at = self._header.index(column)
        line, place, text = self._table.place(at)
        self.faults.add(Fault(fault.message, column, line, place, fault.hint), text)

    # -------------------------------------------------------------------------------------------------- shapes

    def _shape(self, cells: Row, length_ms: int) -> int:
        """The number of this row's document; -1 when it has faults, which are then reported once."""
        before = self.faults.count
        task = task_of(cells, self._cluster, self._report)
        priority = None
        if cells.get("priority", "").strip():
            try:
                priority = value_of("priority", cells["priority"])
            except Cell as fault:
                self._report(fault)
        if self.faults.count > before:
            return -1
        key = tuple(cells.get(column, "") for column in PLACES)
        spec = self._specs.get(key)
        if spec is None:
            compiled = compile_document({"name": NAME, "tasks": {NAME: {"run": "true", **task}}})
            for found in compiled.faults:
                self._report(Cell(_column_of(found.path, cells), found.message, found.hint))
            if compiled.spec is None:
                return -1
            spec = self._specs[key] = compiled.spec
        spec = replace(spec, name=self._name(cells.get("name", "")))
        if self._knows:
            spec = declare(spec, lambda task: length_ms)
        project = one_line(cells.get("project", "")).strip("/")
        return self.workload.shape(spec, project or DEFAULT_PROJECT, priority)

    def _name(self, text: str) -> str:
        """What the trace calls its job, in one spelling. Learnt durations belong to a name."""
        name = one_line(text) or NAME
        if name not in self._names and len(self._names) >= NAMES_COUNT:
            note = f"the trace has more than {NAMES_COUNT} names: jobs with further ones are called `{NAME}`"
            if note not in self.workload.notes:
                self.workload.notes.append(note)
            return NAME
        self._names.add(name)
        return name


def _column_of(path: str, cells: Row) -> str:
    """The column of ours that says what stands at this path of the document."""
    for column, place in PLACES.items():
        if cells.get(column, "").strip() and path.startswith(".".join(("tasks", NAME, *place))):
            return column
    return ""
