"""The layout follows the rules for names in docs/reference/stability.md and contributing/changes.md."""

import ast
from collections import Counter
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDER_ENTRIES_COUNT = 45
# contributing/changes.md says why each of these paths stays.
UNDERSCORED = {"ffd.sdk._authoring", "ffd.sdk._execute"}
MODULES = {
    ".".join(path.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__"): path
    for path in (ROOT / "ffd").rglob("*.py")
    if path.name != "__main__.py" and not path.is_relative_to(ROOT / "ffd/proto")
}


def test_paths_have_no_underscore():
    assert {module for module in MODULES if module.rpartition(".")[2].startswith("_")} == UNDERSCORED


def is_underscored(name: str) -> bool:
    return name.startswith("_") and not name.endswith("__")


def underscore_faults(source: str) -> list[str]:
    """Return the underscore names that `source` takes from ffd's modules, or gives to what it imports."""
    imported = {"ffd": "ffd"}  # local name -> full name
    attributes = []
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom):
            imported |= {alias.asname or alias.name: f"{node.module}.{alias.name}" for alias in node.names}
        elif isinstance(node, ast.Import):
            imported |= {alias.asname: alias.name for alias in node.names if alias.asname}
        elif isinstance(node, ast.Attribute) and is_underscored(node.attr):
            attributes.append(ast.unparse(node).partition("."))
    used = [*imported.values(), *(f"{imported[first]}.{rest}" for first, _, rest in attributes if first in imported)]
    faults = [name for name, target in imported.items() if is_underscored(name) and not target.endswith(f".{name}")]
    for full_name in used:
        module, _, name = full_name.rpartition(".")
        if module in MODULES and is_underscored(name) and full_name not in MODULES:
            faults.append(full_name)
    return faults


def test_no_module_uses_an_underscore_name_of_another():
    faults = {module: underscore_faults(path.read_text()) for module, path in MODULES.items()}
    assert not {module: names for module, names in faults.items() if names}


def test_each_way_to_reach_an_underscore_name_is_found():
    assert underscore_faults("from ffd.core.step import _schedule") == ["ffd.core.step._schedule"]
    assert underscore_faults("from ffd.core import step\nstep._schedule()") == ["ffd.core.step._schedule"]
    assert underscore_faults("import ffd.core.step\nffd.core.step._schedule()") == ["ffd.core.step._schedule"]
    assert underscore_faults("from ffd.core import step as _step") == ["_step"]
    assert underscore_faults("from ffd import __version__\nfrom ffd.sdk import _execute\nimport os\nos._exit(1)") == []


def test_folders_are_small():
    submodules = Counter(module.rpartition(".")[0] for module in MODULES)
    assert not {package for package, count in submodules.items() if count + 1 > FOLDER_ENTRIES_COUNT}
