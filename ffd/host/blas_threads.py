"""Keep NumPy's OpenBLAS from starting a thread per core.

ffd never uses these threads. They busy-wait as they start, and exceed the process limit of many login nodes. OpenBLAS
reads its variable when it is loaded, so the variable is set only during that import, and tasks do not inherit it.
"""

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from types import ModuleType

VARIABLE = "OPENBLAS_NUM_THREADS"


class _Loader(SourceFileLoader):
    def exec_module(self, module: ModuleType) -> None:
        os.environ[VARIABLE] = "1"
        try:
            super().exec_module(module)
        finally:
            del os.environ[VARIABLE]


class _Finder:
    def find_spec(self, name: str, path: object, target: object = None) -> ModuleSpec | None:
        if name != "numpy" or VARIABLE in os.environ:
            return None
        spec = PathFinder.find_spec(name)
        if spec is not None and isinstance(spec.loader, SourceFileLoader):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


def limit_on_import() -> None:
    """Install an import hook that limits OpenBLAS's threads, unless the user has set their number."""
    sys.meta_path.insert(0, _Finder())
