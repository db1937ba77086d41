"""The imports that functions defer, so that short commands start quickly.

* `DAEMON_MODULES` compile workflows and run tasks. `ffd ls` and `ffd logs` read the saved state without them.
* `PACKAGES` serve a daemon's first log message or first call from a task. A short `ffd run` does not load them.
* `RARE_MODULES` serve requests that most runs never make. A short `ffd run` does not load them either.

A daemon loads all in advance. Later, an import would block the event loop, and could fail for lack of file descriptors
or because pip is replacing the package. When you defer an import, add its module here.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module

DAEMON_MODULES = (
    "ffd._api.operations.schedules",
    "ffd._api.operations.users",
    "ffd._api.submit.submission",
    "ffd._daemon.app",
    "ffd._daemon.backend.explanations",
    "ffd._daemon.backend.service_phases",
    "ffd._daemon.checks.run_checks",
    "ffd._daemon.execution.executor",
    "ffd._daemon.jobs.schedule_runner",
    "ffd._daemon.queries.gpu_sampler",
    "ffd._daemon.queries.tenant_metrics",
    "ffd._daemon.write_path.controller",
    "ffd._source.used_documents",
    "ffd.core._document.compile",
    "ffd.core._document.schema",
    "ffd.core._explain.answers",
    "ffd.core._explain.recovery",
    "ffd.core._handlers.attention",
    "ffd.core._handlers.control",
    "ffd.core._handlers.submit",
    "ffd.core._scheduler.demand",
    "ffd.core._views.cluster",
    "ffd.core._views.gpu_map",
    "ffd.core._views.pending",
    "ffd.core._views.reserved_gpus",
    "ffd.core._views.unallocated_gpus",
    "ffd.core._views.why",
    "numpy",
    "prometheus_client",
)
PACKAGES = ("jwt", "structlog")
RARE_MODULES = (
    "ffd._api.operations.schedule_upgrade",
    "ffd._api.submit.run_inputs",
    "ffd._daemon.backend.diff.run_diff",
    "ffd._daemon.backend.tags",
    "ffd.core._views.quota_preview",
    "ffd.core._views.run_artifacts",
)
DELAY_S = 2.0


def load_daemon_modules() -> None:
    for name in DAEMON_MODULES:
        import_module(name)


def preload() -> None:
    for name in (*PACKAGES, *RARE_MODULES):
        import_module(name)


@contextmanager
def preloading_later() -> Iterator[None]:
    """Import the packages and the rare modules in a thread if the block lasts longer than `DELAY_S`."""
    loop = asyncio.get_running_loop()
    timer = loop.call_later(DELAY_S, loop.run_in_executor, None, preload)
    try:
        yield
    finally:
        timer.cancel()
