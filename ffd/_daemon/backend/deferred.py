"""The modules of the backend that are slow to load. Each is imported on first use (see `slow_imports`)."""

from __future__ import annotations

from importlib import import_module
from types import ModuleType
from typing import TYPE_CHECKING

__all__ = [
    "answers",
    "cluster",
    "explanations",
    "gpu_map",
    "pending",
    "quota_preview",
    "run_diff",
    "submit",
    "used_documents",
    "why",
]

MODULES = {
    "answers": "ffd.core._explain.answers",
    "cluster": "ffd.core._views.cluster",
    "explanations": "ffd._daemon.backend.explanations",
    "gpu_map": "ffd.core._views.gpu_map",
    "pending": "ffd.core._views.pending",
    "quota_preview": "ffd.core._views.quota_preview",
    "run_diff": "ffd._daemon.backend.diff.run_diff",
    "submit": "ffd.core._handlers.submit",
    "used_documents": "ffd._source.used_documents",
    "why": "ffd.core._views.why",
}

if TYPE_CHECKING:
    from ffd._daemon.backend import explanations
    from ffd._daemon.backend.diff import run_diff
    from ffd._source import used_documents
    from ffd.core._explain import answers
    from ffd.core._handlers import submit
    from ffd.core._views import cluster, gpu_map, pending, quota_preview, why
else:

    def __getattr__(name: str) -> ModuleType:
        if name not in MODULES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        return import_module(MODULES[name])
