"""Test that a snapshot's `src/` is importable and hides no library, and that editable installs lead into it."""

import subprocess
import sys
import venv

import pytest

from ffd.sdk.snapshots.import_path import snapshot_entries

pytestmark = pytest.mark.process


@pytest.mark.parametrize(
    ("files", "program"),
    [
        (["src/pytest.py"], "import pytest; assert pytest.OWN"),
        (["src/__init__.py", "src/pytest.py", "src/model.py"], "import model, src.pytest; from pytest import mark"),
        (["src/__init__.py", "src/types.py"], "import src.types, enum; from types import GenericAlias"),
        (["src/logging/__init__.py", "src/model.py"], "import model; from logging import getLogger"),
        (["src/__init__.py", "sitecustomize.py"], "import sys; assert sys.modules['sitecustomize'].OWN"),
    ],
)
def test_src_hides_no_library_unless_it_is_a_source_root(tmp_path, files, program):
    root = tmp_path / "code"
    for name in files:
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text("OWN = True")
    entries = snapshot_entries(str(root), lambda name: str(tmp_path / name))
    env = {"PYTHONPATH": ":".join(entries)}
    done = subprocess.run([sys.executable, "-c", program], env=env, cwd=root, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")


FINDER = """
import importlib.util, sys
class Finder:
    def find_spec(self, name, path=None, target=None):
        return importlib.util.spec_from_file_location(name, "{live}/lib/net/__init__.py") if name == "net" else None
sys.meta_path.append(Finder())
"""


@pytest.mark.parametrize("install", ["{live}/lib", "import __editable___net_finder"])
def test_an_editable_install_gives_the_modules_of_the_snapshot(tmp_path, install):
    for version in ("live", "copy", "baseline"):
        for name in ("lib/net/__init__.py", "lib/net/layers.py", "lib/other.py"):
            (tmp_path / version / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / version / name).write_text(f"V = {version!r}")
    (tmp_path / "live/lib/net/built.py").write_text("V = 'built'")
    venv.create(tmp_path / "env")
    (packages,) = tmp_path.glob("env/lib/*/site-packages")
    (packages / "net.pth").write_text(install.format(live=tmp_path / "live"))
    (packages / "__editable___net_finder.py").write_text(FINDER.format(live=tmp_path / "live"))
    env = {"PYTHONPATH": ":".join(snapshot_entries(str(tmp_path / "copy"), lambda name: str(tmp_path / name)))}
    program = (
        f"import sys, net.layers, net.built; sys.path.insert(0, '{tmp_path}/baseline/lib'); import other; "
        "print(net.V, net.layers.V, net.built.V, other.V)"
    )
    output = subprocess.check_output([tmp_path / "env/bin/python", "-c", program], env=env, text=True)
    assert output.split() == ["copy", "copy", "built", "baseline"]
