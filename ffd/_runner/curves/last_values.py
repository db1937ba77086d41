"""Choose the writer that each metric comes from, and know its last value, or that the last value is in doubt.

A metric has one writer at a time, which is an event file or the log:

    file A   loss loss loss                    file A   loss loss loss loss
    file B                  loss loss          file B       loss loss loss
    B was created after A's last point,        Both are active, so nobody can tell whose loss is meant.
    so it continues the curve.                 The curve stays with one, and no output takes its value.

Skipped data could have held a later value. It puts the last values in doubt, each until its metric has another point.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from typing import NamedTuple, Protocol

from ffd.sdk._masking import mask_names
from ffd.sdk.lines import notice

MAX_METRICS_COUNT = 512  # twice the number that a daemon keeps by default
MAX_NAME_CHARS = 256
MAX_NOTICES_COUNT = 20
UNKNOWN = "?"  # replaces an output's value if it is in doubt; must match `core._workflow.metric_outputs`


class Writer(NamedTuple):
    """A source of points.

    Attributes:
        label: Its name in messages.
        created_s: When it was created, in Unix seconds, or -inf for the log.
        prefix: What precedes each of its tags in the metric's name.
        origin: "" if it belongs to this replica. If it may belong to another task, what identifies its process.
    """

    label: str
    created_s: float = -math.inf
    prefix: str = ""
    origin: str = ""


class Points(Protocol):
    """The destination of the points that count."""

    def add(self, name: str, step: int, value: float, at_s: float) -> None: ...

    def restart(self) -> None:
        """Let the following points replace those from their first step on."""


class _Metric:
    def __init__(self, name: str, tag: str, writer: Writer | None) -> None:
        self.name, self.tag, self.writer = name, tag, writer
        self.step, self.value, self.at_s = 0, math.nan, -math.inf
        self.doubt = ""  # why `value` may not be the last one
        self.conflict = ""  # the same, but no later point resolves it


class LastValues:
    """The metrics of one replica. `outputs` names the outputs that may take a metric's last value."""

    def __init__(self, points: Points, outputs: Iterable[str]) -> None:
        self._points = points
        self._outputs = list(outputs)
        self._metrics: dict[str, _Metric] = {}
        self._notices: set[str] = set()
        self._has_skipped = False
        self._incomplete = ""  # why no value can be trusted any more

    def add(self, writer: Writer, tag: str, step: int, value: float, at_s: float) -> None:
        metric = self._metrics.get(writer.prefix + tag) or self._create(writer, tag)
        if metric is None:
            return
        if metric.writer is not writer:
            if not self._may_take_over(metric, writer):
                return
            if step <= metric.step:
                self._points.restart()
            metric.writer = writer
        metric.step, metric.value, metric.at_s, metric.doubt = step, value, at_s, ""
        self._points.add(metric.name, step, value, at_s)

    def _create(self, writer: Writer, tag: str) -> _Metric | None:
        name = writer.prefix + tag
        is_wanted = not {_identifier(name), _identifier(tag)}.isdisjoint(self._outputs)
        if len(name) > MAX_NAME_CHARS or len(self._metrics) >= MAX_METRICS_COUNT * (1 + is_wanted):
            reason = f"a task can have {MAX_METRICS_COUNT} metrics with names of up to {MAX_NAME_CHARS} characters"
            (self.distrust if is_wanted else self.warn)(f"skipped some metrics, because {reason}")
            return None
        self._metrics[name] = _Metric(next(iter(mask_names({name: 0}))), tag, writer)
        return self._metrics[name]

    def _may_take_over(self, metric: _Metric, writer: Writer) -> bool:
        current = metric.writer
        if current is None:
            return True
        is_later = writer.created_s >= max(metric.at_s, current.created_s) and current.created_s > -math.inf
        if is_later and writer.origin == current.origin:
            return True
        if not metric.conflict:
            metric.conflict = f"both {current.label} and {writer.label} have the metric {metric.name}"
            hint = "give each task its own directory, and write each metric from one process"
            self.warn(f"{metric.conflict}, and its curve follows the first; {hint}", kind="conflict")
        return False

    # -------------------------------------------------------------------------------------------------- skipped data

    def skip(self, writer: Writer, message: str, tags: Iterable[str] | None = None) -> None:
        """Note that some of a writer's data was skipped. It may have had any metric, unless `tags` lists them."""
        self.warn(message)
        if tags is None:
            self._has_skipped = True
            for metric in self._metrics.values():  # The writer may have been about to continue an older file's curve.
                if metric.writer and -math.inf < metric.writer.created_s <= writer.created_s:
                    metric.doubt = message
        for tag in tags or ():
            if named := self._metrics.get(writer.prefix + tag) or self._create(writer, tag):
                named.doubt = message

    def release(self, writer: Writer, message: str) -> None:
        """Note that a writer has disappeared before its end was certain. Any other writer may continue its curves."""
        for metric in self._metrics.values():
            if metric.writer is writer:
                self.warn(message)
                metric.writer, metric.doubt = None, message

    def purge(self, writer: Writer, step: int) -> None:
        """Void the points from `step` on, as a writer asks when it resumes from a checkpoint."""
        self._points.restart()
        for metric in self._metrics.values():
            if metric.writer and metric.writer.prefix == writer.prefix and metric.step >= step:
                metric.doubt = f"{writer.label} discards the points from step {step} on"

    def distrust(self, message: str) -> None:
        """Note that some data will never be read, so that no value is known to be the last."""
        self.warn(message)
        self._incomplete = message

    def warn(self, message: str, kind: str = "") -> None:
        """Print a message to the task's log, unless it or another of its `kind` has been printed before."""
        if (kind or message) not in self._notices and len(self._notices) < MAX_NOTICES_COUNT:
            self._notices.add(kind or message)
            is_last = len(self._notices) == MAX_NOTICES_COUNT
            notice(f"metrics: {message}{' (further problems are not shown)' if is_last else ''}")

    # ------------------------------------------------------------------------------------------------------- outputs

    def outputs(self) -> dict[str, str]:
        """Return the text of the value, or `UNKNOWN`, of each output that has a metric or may have had one."""
        values = {}
        for output in self._outputs:
            metrics = self._named(output)
            if len(metrics) > 1:
                doubt = f"its name fits several metrics: {', '.join(metric.name for metric in metrics[:5])}"
            else:
                doubt = (metrics[0].conflict or metrics[0].doubt or self._incomplete) if metrics else ""
            if doubt:
                notice(f"metrics: the output {output} does not get a metric's last value: {doubt}")
            if doubt or (not metrics and (self._has_skipped or self._incomplete)):
                values[output] = UNKNOWN
            elif metrics:
                values[output] = _text(metrics[0].value)
                if (writer := metrics[0].writer) and writer.origin:
                    notice(f"metrics: output {output} is from {writer.label}; check that no other task writes there")
            elif similar := [name for name in self._output_names() if name.endswith(f"_{output}")]:
                notice(f"metrics: no metric is named {output}; did you mean the output {' or '.join(similar[:5])}?")
        return values

    def _named(self, output: str) -> list[_Metric]:
        """Return the metrics that fit an output best: by name, else by `_identifier`, else without a prefix."""
        if output in self._metrics:
            return [self._metrics[output]]
        by_name = [metric for name, metric in self._metrics.items() if _identifier(name) == output]
        return by_name or [metric for metric in self._metrics.values() if _identifier(metric.tag) == output]

    def _output_names(self) -> list[str]:
        return [_identifier(metric.name) for metric in self._metrics.values()]


def _identifier(name: str) -> str:
    """Return the name of the output that takes a metric, such as `loss_train` for `Loss/train`."""
    return re.sub(r"[^a-z0-9_]", "_", name.lower())


def _text(value: float) -> str:
    """Format a value so that an `int` output accepts it if it is a whole number, and is known exactly."""
    return str(int(value)) if value.is_integer() and abs(value) < 1 << 53 else repr(value)
