"""ffd knows whether its core is compiled. CI also runs this directory on the compiled core."""

from pathlib import Path

import pytest

from ffd.core import step
from ffd.host import installation


def test_the_core_is_reported_as_it_is_imported() -> None:
    assert installation.is_core_compiled() == (not step.__file__.endswith(".py"))


def test_a_compiled_step_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "core").mkdir()
    (tmp_path / "core" / f"{step.__name__.rpartition('.')[2]}.so").touch()
    monkeypatch.setattr(installation, "_PACKAGE_DIR", str(tmp_path))
    assert installation.is_core_compiled()
