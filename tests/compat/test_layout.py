"""The layout follows the rule for private names in docs/reference/stability.md."""

from __future__ import annotations

from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDER_ENTRIES_COUNT = 45
# Running tasks of 0.11.0 import these, and a pickle of `ffd.File` names `ffd.sdk._authoring`.
UNDERSCORED = {"ffd._portable", "ffd._runner", "ffd.plugins._runtime", "ffd.sdk._authoring", "ffd.sdk._execute"}
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in (ROOT / "ffd").rglob("*.py")
    if path.name != "__main__.py" and not path.is_relative_to(ROOT / "ffd/proto")
}


def test_paths_have_no_underscore():
    assert {module for module in MODULES if module.rpartition(".")[2].startswith("_")} == UNDERSCORED


def test_folders_are_small():
    submodules = Counter(module.rpartition(".")[0] for module in MODULES)
    assert not {package for package, count in submodules.items() if count + 1 > FOLDER_ENTRIES_COUNT}
