"""Old module paths work with the standard library's import tools, before anything has loaded the table of old names."""

from __future__ import annotations

import importlib.metadata
import subprocess
import sys

import pytest

from ffd._cli.authoring.sdk import copy_to
from ffd._config import extensions
from ffd._daemon.queries.archive import ArchiveSettings
from ffd._host.sdk_files import sdk_files
from ffd.errors import WrongSettings

PROGRAMS = {
    "attribute of ffd": "import ffd; assert ffd.contexts.default_address",
    "attribute of ffd.sdk": "import ffd; assert ffd.task is ffd.sdk.authoring.task",
    "package data": "import pkgutil; assert pkgutil.get_data('ffd.demo', 'workload.yaml')",
    "source": "import importlib.util as u; assert 'def ' in u.find_spec('ffd.oauth').loader.get_source('ffd.oauth')",
    "lazy import": """
import sys
from importlib.util import LazyLoader, find_spec, module_from_spec
spec = find_spec("ffd.contexts")
spec.loader = LazyLoader(spec.loader)
module = sys.modules[spec.name] = module_from_spec(spec)
spec.loader.exec_module(module)
assert module.default_address
""",
}


@pytest.mark.parametrize("name", PROGRAMS)
def test_first_use_of_an_old_path(name):
    subprocess.run([sys.executable, "-c", PROGRAMS[name]], check=True)


def test_hasattr_is_false_for_a_package_that_the_standalone_sdk_lacks(tmp_path):
    copy_to(tmp_path / "ffd")
    program = "import ffd; assert not hasattr(ffd, 'cli') and not hasattr(ffd, 'daemon')"
    subprocess.run([sys.executable, "-E", "-S", "-c", program], cwd=tmp_path, check=True)


def test_an_entry_point_of_an_older_editable_install_loads():
    assert extensions.load("ffd.daemon._queries.archive:ArchiveSettings") is ArchiveSettings


def test_an_install_without_tomli_is_told_to_install_again(monkeypatch):
    def missing(name):
        raise importlib.metadata.PackageNotFoundError(name)

    monkeypatch.setattr(importlib.metadata, "distribution", missing)
    with pytest.raises(WrongSettings, match="tomli") as raised:
        sdk_files()
    assert "install ffd again" in raised.value.hint
