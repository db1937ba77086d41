"""Test the search for the files that a cached task reads although its key leaves them out."""

import json
from functools import partial
from pathlib import Path

import pytest
from support.e2e.staging import daemon, submit_directory
from support.forked_cli import run_ffd

from ffd.api.submit.unkeyed_files import listed_files, missing_code
from ffd.portable.program_files import read_file
from ffd.testing.builders import from_yaml

__all__ = ["daemon", "submit_directory"]  # fixtures


def write(files):
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def run(daemon, *options):
    env = {"PATH": "/usr/bin:/bin", "HOME": str(Path.cwd().parent), "FFD_ADDRESS": daemon.address}
    done = run_ffd("run", "w.json", *options, env=env, merges_stderr=True)
    assert done.returncode == 0, done.stdout
    return done.stdout


@pytest.mark.parametrize(
    ("listed", "files", "missing"),
    [
        (
            "train.py",
            {"train.py": "import os, model as m", "model.py": "import layers", "layers.py": "1"},
            "layers.py model.py",
        ),
        ("train.py, model.py", {"train.py": "from model import Net", "model.py": "import torch"}, ""),
        (
            "train.py",
            {"train.py": "from lib import (\n a,  # b\n)", "src/lib/a.py": "1", "src/lib/b.py": "1"},
            "src/lib/a.py",
        ),
        (
            "pkg",
            {"pkg/__init__.py": "", "pkg/a.py": "from . import b\nimport util", "pkg/b.py": "1", "util.py": "1"},
            "util.py",
        ),
        (
            "pkg/a.py",
            {"pkg/__init__.py": "", "pkg/a.py": "import json\nfrom .b import *", "pkg/json.py": "1", "pkg/b.py": "1"},
            "pkg/b.py",
        ),
        (
            "tools/a.py",
            {"tools/a.py": "import b\nfrom ... import c\n# import d", "tools/b.py": "1", "d.py": "1"},
            "tools/b.py",
        ),
    ],
)
def test_imports_are_followed(listed, files, missing):
    write(files)
    spec = from_yaml(f"tasks: {{t: {{run: a, cache: {{files: [{listed}]}}}}}}")
    found = missing_code(spec.tasks, partial(read_file, "."), listed_files(spec, "."))
    assert sorted(path for versions in found.values() for path in versions) == missing.split()


@pytest.mark.parametrize("header", [{}, {"code": "."}])
@pytest.mark.full
def test_an_imported_module_outside_cache_files(daemon, header):
    task = {"run": "python3 train.py", "cache": {"files": ["train.py"]}}
    write({"w.json": json.dumps({**header, "tasks": {"t": task}}), "train.py": "import model", "model.py": "n = 4"})
    assert "warning" not in run(daemon)
    assert "cached result" in run(daemon)
    write({"model.py": "n = 12"})
    assert "was made before model.py changed" in run(daemon)
    assert "cached result" in run(daemon)


@pytest.mark.full
def test_the_absolute_path_of_a_data_file(daemon, tmp_path):
    def document(cache):
        command = ["sh", "-c", 'cat "$0" >"$2"', "${{ params.data }}", "--out", str(tmp_path / "model")]
        return json.dumps({"params": {"data": ""}, "tasks": {"t": {"command": command, "cache": cache}}})

    write({"w.json": document(True), "data": "old", "model": "earlier"})
    option = f"-pdata={tmp_path / 'data'}"
    assert "warning" not in run(daemon, option)
    write({"data": "old"})
    assert "cached result" in run(daemon, option)
    write({"data": "edited"})
    assert "was made before data changed" in run(daemon, option)

    write({"w.json": document({"files": ["data"]})})
    assert "warning" not in run(daemon, option)
