"""The modules of the backend that are slow to load. Each is imported on first use (see `slow_imports`)."""

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = [
    "answers",
    "cluster",
    "continued_tasks",
    "explanations",
    "gpu_map",
    "node_failures",
    "pending",
    "quota_preview",
    "repeats",
    "retry_preview",
    "run_diff",
    "service_phases",
    "staging",
    "submit",
    "used_documents",
    "why",
]

MODULES = {
    "answers": "ffd.views.explain.answers",
    "cluster": "ffd.views.cluster",
    "continued_tasks": "ffd.daemon.backend.continued_tasks",
    "explanations": "ffd.daemon.backend.explanations",
    "gpu_map": "ffd.views.gpu_map",
    "node_failures": "ffd.daemon.backend.node_failures",
    "pending": "ffd.views.pending",
    "quota_preview": "ffd.views.quota_preview",
    "repeats": "ffd.daemon.backend.repeats",
    "retry_preview": "ffd.daemon.backend.retry_preview",
    "run_diff": "ffd.daemon.backend.diff.run_diff",
    "service_phases": "ffd.daemon.backend.service_phases",
    "staging": "ffd.daemon.backend.staging",
    "submit": "ffd.core.handlers.submit",
    "used_documents": "ffd.compiler.source.used_documents",
    "why": "ffd.views.why",
}

if TYPE_CHECKING:
    from ffd.compiler.source import used_documents
    from ffd.core.handlers import submit
    from ffd.daemon.backend import (
        continued_tasks,
        explanations,
        node_failures,
        repeats,
        retry_preview,
        service_phases,
        staging,
    )
    from ffd.daemon.backend.diff import run_diff
    from ffd.views import cluster, gpu_map, pending, quota_preview, why
    from ffd.views.explain import answers
else:

    def __getattr__(name: str) -> ModuleType:
        if name not in MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(MODULES[name])
