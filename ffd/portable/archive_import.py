"""Import ffd's modules from the SDK's zip archive as if it were a read-only directory.

Python's own zip importer compiles each source file twice, and ignores `__pycache__`. This one uses the archive's
bytecode if it is for the running Python version, and otherwise compiles once.

`import ffd` loads this module before it checks the Python version, so the code must run on Python 3.6.
"""

import sys
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader

TYPE_CHECKING = False  # avoids the slow import of `typing`
if TYPE_CHECKING:
    from typing import Any
    from zipimport import zipimporter


def install(archive: "Any") -> None:
    """Serve the submodules of `ffd` from `archive`, the zip importer that loaded the package."""
    if PathFinder in sys.meta_path:
        sys.meta_path.insert(sys.meta_path.index(PathFinder), _ArchiveFinder(archive))


class _ArchiveLoader(SourceFileLoader):
    def __init__(self, name: str, path: str, archive: "zipimporter") -> None:
        super().__init__(name, path)
        self._archive = archive

    def get_data(self, path: str) -> bytes:
        return self._archive.get_data(path)

    def path_stats(self, path: str) -> "dict[str, int]":
        return {"mtime": 0, "size": 0}  # The archive's bytecode is not checked against these.

    def set_data(self, path: str, data: object, *, _mode: int = 0) -> None:
        """Discard new bytecode, because the archive is read-only."""


class _ArchiveFinder:
    def __init__(self, archive: "zipimporter") -> None:
        self._archive = archive

    def find_spec(self, name: str, path: object, target: object = None) -> "ModuleSpec | None":
        if not name.startswith("ffd."):
            return None
        member = name.replace(".", "/")
        try:
            is_package = self._archive.is_package(member)
        except ImportError:
            return None
        stem = f"{self._archive.archive}/{self._archive.prefix}{member}"
        file = f"{stem}/__init__.py" if is_package else f"{stem}.py"
        spec = ModuleSpec(name, _ArchiveLoader(name, file, self._archive), origin=file)
        spec.has_location = True
        spec.submodule_search_locations = [stem] if is_package else None
        return spec
