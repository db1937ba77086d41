"""The copy of the standalone SDK that `call` tasks import if their Python does not have ffd installed.

Each version has its own directory, `<root>/sdk-<content digest>/ffd`, so upgrading ffd does not affect running tasks.
Copies are small and are never deleted, because a task may outlive several upgrades.

The single executable cannot be installed into a task's Python. It therefore offers the copy to every task, through the
import shim `<copy>/loader/ffd.py` on the task's PYTHONPATH.
"""

from __future__ import annotations

import hashlib
import os
from pathlib import Path

import msgspec

from ffd._atomic_file import replace_file
from ffd.installation import bundle_dir
from ffd.sdk_files import sdk_files


class SdkCopy:
    """The SDK's files, read when the runtime starts and written when the first task needs them."""

    def __init__(self) -> None:
        self._files = {f"ffd/{name}": content for name, content in sdk_files().items()}
        self.has_loader = bool(bundle_dir())
        if self.has_loader:
            self._files["loader/ffd.py"] = (Path(__file__).parents[1] / "sdk_loader.py").read_bytes()
        self._digest = hashlib.sha256(msgspec.msgpack.encode(self._files)).hexdigest()[:12]
        self._verified = ""

    def install(self, root: str) -> str:
        """Return the path of the copied package under `root`, writing it if necessary. May raise OSError."""
        package = f"{root}/sdk-{self._digest}/ffd"
        if package == self._verified and os.path.isdir(package):
            return package
        for name, content in self._files.items():
            path = Path(package).parent / name
            if path.exists() and path.read_bytes() == content:  # A crash may have left a file incomplete.
                continue
            path.parent.mkdir(parents=True, exist_ok=True)
            replace_file(path, content, durable=False)
            path.chmod(0o444)
        self._verified = package
        return package

    def extend_python_path(self, root: str, env: dict[str, str]) -> None:
        """Append the import shim's directory to PYTHONPATH in `env`. Call this only if the copy `has_loader`."""
        directory = f"{os.path.dirname(self.install(root))}/loader"
        env["PYTHONPATH"] = os.pathsep.join(filter(None, (env.get("PYTHONPATH"), directory)))
