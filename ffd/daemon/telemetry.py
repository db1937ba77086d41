"""What the daemon says about itself: metrics (Prometheus text), the lag of its event loop, and its own log on stderr.

One Metrics per daemon with a registry of its own. Counters are bumped per batch, never per event; gauges are read when
somebody asks. Labels never carry a name of a workflow, project or user (S23). Never here: logs of tasks.
"""

from __future__ import annotations

import logging
import sys
import threading
import traceback
from collections import deque
from collections.abc import Callable, Iterable, Mapping, MutableMapping
from functools import partial
from queue import Empty, SimpleQueue
from typing import Any

import structlog
from prometheus_client import CollectorRegistry, Counter, Gauge, Histogram, ProcessCollector, generate_latest
from prometheus_client.core import Metric, SummaryMetricFamily
from prometheus_client.registry import Collector

from ffd.daemon.clock import Clock

LAG_SAMPLE_MS = 1_000.0  # one sample a second costs less than 0.1 % of a core
LAG_SAMPLES_COUNT = 600  # kept: ten minutes
QUANTILES = (0.5, 0.99, 1.0)
STANDSTILL_S = 5.0
HEARSAY_MS = 60_000.0
SECONDS = (0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 10)


class Metrics:
    """The metrics of one daemon."""

    def __init__(self) -> None:
        self.registry = registry = CollectorRegistry()
        self.commits = Counter("ffd_commits_total", "Batches made durable", registry=registry)
        self.events = Counter("ffd_events_total", "Events made durable", registry=registry)
        self.inputs = Counter("ffd_inputs_total", "Commands and reports stepped", registry=registry)
        self.launches = Counter("ffd_launches_total", "Orders given to the runtime", registry=registry)
        self.stops = Counter("ffd_stops_total", "Stops given to the runtime", registry=registry)
        self.retries = Counter(
            "ffd_outside_retries_total", "Calls to store or runtime tried again", ["what"], registry=registry
        )
        self.gaps = Counter("ffd_watch_gaps_total", "Gap markers given to slow watchers", registry=registry)
        self.reigns = Counter("ffd_reigns_total", "Times this daemon became leader", registry=registry)
        self.poisoned = Counter("ffd_poisoned_inputs_total", "Inputs dropped because they hit a bug", registry=registry)
        self.step_s = Histogram("ffd_step_seconds", "Time of one step", buckets=SECONDS, registry=registry)
        self.commit_s = Histogram("ffd_commit_seconds", "Time of one commit", buckets=SECONDS, registry=registry)
        self.ended = Counter("ffd_ended_workflows_total", "Workflows that ended", ["state"], registry=registry)
        ProcessCollector(registry=registry)  # memory, processor time and open files, under the names that all use

    def gauge(self, name: str, text: str, read: Callable[[], float]) -> None:
        """A value that is read when somebody asks."""
        Gauge(name, text, registry=self.registry).set_function(read)

    def show_lag(self, lag: LagSampler) -> None:
        self.registry.register(lag)

    def text(self) -> str:
        return generate_latest(self.registry).decode()


class LagSampler(Collector):
    """How late the event loop is, sampled. `warn_ms`: a longer standstill is logged."""

    def __init__(self, clock: Clock, warn_ms: int, log: Any) -> None:
        self._clock = clock
        self._warn_ms = warn_ms
        self._log = log
        self._samples: deque[float] = deque(maxlen=LAG_SAMPLES_COUNT)
        self._count, self._sum_ms = 0, 0.0

    def quantile_s(self, quantile: float) -> float:
        """Of the samples kept; 0 without any."""
        ordered = sorted(self._samples)
        return ordered[min(len(ordered) - 1, int(quantile * len(ordered)))] / 1000 if ordered else 0.0

    def collect(self) -> Iterable[Metric]:
        """The quantiles of the samples kept; count and sum of all there were."""
        found = SummaryMetricFamily("ffd_loop_lag_seconds", "Lag of the event loop", self._count, self._sum_ms / 1000)
        for quantile in QUANTILES:
            found.add_sample("ffd_loop_lag_seconds", {"quantile": str(quantile)}, self.quantile_s(quantile))
        return (found,)

    async def run(self) -> None:
        """Sample for ever."""
        while True:
            due_ms = self._clock.monotonic_ms() + LAG_SAMPLE_MS
            await self._clock.sleep_ms(LAG_SAMPLE_MS)
            lag_ms = max(0.0, self._clock.monotonic_ms() - due_ms)
            self._samples.append(lag_ms)
            self._count, self._sum_ms = self._count + 1, self._sum_ms + lag_ms
            if lag_ms > self._warn_ms:
                self._log.warning("the event loop stood still", lag_ms=round(lag_ms))


async def watch_loop(clock: Clock, log: Any) -> None:
    """Until cancelled: when the loop stands still for STANDSTILL_S, what it is doing is logged while it does it.

    By a thread that holds the interpreter lock. `faulthandler` can do without, but reads frames that may just be going:
    a process that was paused for a while (a laptop, a frozen container) sometimes crashed when it went on."""
    beats: SimpleQueue[bool] = SimpleQueue()
    watcher = partial(_watch, threading.get_ident(), beats, log)
    threading.Thread(target=watcher, name="ffd loop watch", daemon=True).start()
    try:
        while True:
            beats.put(True)
            await clock.sleep_ms(STANDSTILL_S * 500)
    finally:
        beats.put(False)


def _watch(thread: int, beats: SimpleQueue[bool], log: Any) -> None:
    goes_on = True
    while goes_on:
        try:
            goes_on = beats.get(timeout=STANDSTILL_S)
        except Empty:
            stack = traceback.format_stack(sys._current_frames().get(thread))
            log.error("the event loop stands still", stack="".join(stack))
            goes_on = beats.get()


# ------------------------------------------------------------------------------------------------------------- log


class LibraryLogHandler(logging.Handler):
    """What libraries say (asyncio when it runs out of files, say), as lines of our log. The same message again within
    HEARSAY_MS is only counted: some are said a hundred times a second."""

    def __init__(self, log: Any, clock: Clock) -> None:
        super().__init__(logging.WARNING)
        self._log = log
        self._clock = clock
        self._said: dict[str, tuple[float, int]] = {}  # until when it need not be said again, how often it was not

    def emit(self, record: logging.LogRecord) -> None:
        text, now_ms = record.getMessage(), self._clock.monotonic_ms()
        until_ms, unsaid_count = self._said.get(text, (0.0, 0))
        if now_ms < until_ms:
            self._said[text] = until_ms, unsaid_count + 1
            return
        self._said = {known: said for known, said in self._said.items() if now_ms < said[0]}
        self._said[text] = now_ms + HEARSAY_MS, 0
        more = {"repeated": unsaid_count} if unsaid_count else {}
        self._log.log(record.levelno, text, source=record.name, exc_info=record.exc_info, **more)


def make_log(level: str) -> Any:
    """The daemon's own log: one line each on stderr, coloured words on a terminal and JSON elsewhere. Not global: each
    daemon has its own. Never called per event or per task."""
    shape: list[Any] = [structlog.processors.JSONRenderer()]
    if sys.stderr.isatty():
        shape = [_printable, structlog.dev.ConsoleRenderer()]
    return structlog.wrap_logger(
        structlog.PrintLogger(sys.stderr),
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso"),
            structlog.processors.format_exc_info,
            _head_first,
            *shape,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.getLevelName(level.upper())),
    )


def _head_first(logger: Any, method: str, fields: MutableMapping[str, Any]) -> Mapping[str, Any]:
    """When, how bad, what: in this order at the beginning of each line, for those who read it raw."""
    return {key: fields[key] for key in ("timestamp", "level", "event")} | dict(fields)


def _printable(logger: Any, method: str, fields: dict[str, Any]) -> dict[str, Any]:
    """Control bytes of data never reach a terminal."""
    return {key: _clean(value) if isinstance(value, str) else value for key, value in fields.items()}


def _clean(text: str) -> str:
    return "".join(char if char.isprintable() or char == "\n" else f"\\x{ord(char):02x}" for char in text)
