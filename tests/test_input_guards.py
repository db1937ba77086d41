"""Inputs that must be refused by name instead of being silently accepted."""

import os
from importlib.metadata import EntryPoint
from pathlib import Path

import pytest

from ffd.compiler.source import compile_source
from ffd.core.expr import ExprError
from ffd.errors import PluginError
from ffd.host.config import extensions
from ffd.plugins.runtime.exit_report import read_outputs


def test_two_packages_cannot_define_the_same_plugin(monkeypatch: pytest.MonkeyPatch) -> None:
    points = [EntryPoint("tokens", "one:Auth", "ffd.auth")] * 2  # a package can be on the path twice
    monkeypatch.setattr(extensions, "_installed_entry_points", lambda group: points)
    assert extensions.places("ffd.auth")["tokens"] == "one:Auth"
    points.append(EntryPoint("tokens", "other:Auth", "ffd.auth"))
    with pytest.raises(PluginError, match="one:Auth and other:Auth"):
        extensions.places("ffd.auth")


def test_a_plugin_that_is_installed_later_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.syspath_prepend(tmp_path)
    os.utime(tmp_path, (0, 0))  # The installation must not fall into the same tick of the file system's clock.
    assert "late" not in extensions.places("ffd.auth")
    (tmp_path / "late-1.dist-info").mkdir()
    (tmp_path / "late-1.dist-info/entry_points.txt").write_text("[ffd.auth]\nlate = late:Auth\n")
    assert extensions.places("ffd.auth")["late"] == "late:Auth"


def test_an_output_file_that_is_a_link_is_not_followed(tmp_path: Path) -> None:
    (tmp_path / "private").write_text("key=value\n")
    (tmp_path / "output").symlink_to(tmp_path / "private")
    outputs = read_outputs(str(tmp_path / "output"), 1_000)
    assert "symbolic link" in outputs.fault and "value" not in repr(outputs).replace("values", "")


def test_lint_warns_of_defaults_that_a_submission_cannot_use() -> None:
    compiled = compile_source(b"params: {p: " + b"x" * 300_000 + b"}\ntasks: {t: {run: x}}", "w.yaml", "yaml")
    assert any("limit param_bytes" in warning.message for warning in compiled.warnings)


def test_an_expression_limit_error_names_its_limit() -> None:
    assert ExprError("too long", field="input_bytes").message == "too long (limit input_bytes)"
