"""A Hatch build hook that puts the manual's pages in the wheel, below `ffd/_manual`, where `ffd docs` reads them."""

from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface


class ManualHook(BuildHookInterface):
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        if version == "editable":  # `ffd docs` then reads the source tree.
            return
        root = Path(self.root)
        pages = [path for path in root.glob("docs/**/*.md") if path.parent.name != "parts"]
        for path in (root / "README.md", root / "CHANGELOG.md", *sorted(pages)):
            build_data["force_include"][str(path)] = f"ffd/_manual/{path.relative_to(root).as_posix()}"
