"""Test that a snapshot's `src/` is importable and hides no library."""

from __future__ import annotations

import subprocess
import sys

import pytest

from ffd.sdk._code.import_path import snapshot_entries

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
