"""Build steps are repeated only when their inputs change."""

import os
import zipfile
from pathlib import Path

import pytest

from tools import steps
from tools.binary import wheel


@pytest.fixture(autouse=True)
def cache(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(steps, "CACHE", tmp_path / "cache")


def write_result(directory: Path, source: Path) -> None:
    (directory / "result").write_text(source.read_text())


def test_checkouts_with_the_same_sources_share_a_result(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    built = []
    for checkout, text in [("first", "old"), ("edited", "new"), ("my clone", "old")]:
        monkeypatch.setattr(steps, "REPOSITORY", tmp_path / checkout)
        source = tmp_path / checkout / "source"
        source.parent.mkdir()
        source.write_text(text)
        steps.cached("step", [source], lambda _, path: built.append(path.parent.name), source)
    assert built == ["first", "edited"]


def test_a_failed_step_is_repeated(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        steps.cached("step", [], write_result, tmp_path / "source")
    (tmp_path / "source").write_text("text")
    assert (steps.cached("step", [], write_result, tmp_path / "source") / "result").read_text() == "text"


def test_only_old_results_are_deleted() -> None:
    results = [steps.cached("step", [str(index)], write_result, Path(__file__)) for index in range(5)]
    os.utime(results[1], (0, 0))
    steps.cached("step", ["4"], write_result, Path(__file__))
    assert [path for path in results if not path.exists()] == [results[1]]


def test_only_a_failed_download_counts_as_unavailable() -> None:
    with pytest.raises(steps.Unavailable, match="no route"):
        steps.download("sh", "-c", "echo no route >&2; exit 1")
    with pytest.raises(SystemExit, match="type error"):
        steps.run("sh", "-c", "echo type error >&2; exit 1")


@pytest.mark.slow
def test_the_core_depends_only_on_its_imports() -> None:
    inputs = wheel.core_inputs()
    assert {steps.REPOSITORY / "ffd" / name for name in ("core/step.py", "core/model.py", "errors.py")} <= set(inputs)
    assert not [path for path in inputs if "/ffd/cli/" in str(path) or "/ffd/daemon/" in str(path)]


def test_the_wheel_has_the_current_sources_and_the_cached_extensions(tmp_path: Path) -> None:
    wheels = {
        "plain/p-2-py3-none-any.whl": ["a.py", "p-2.dist-info/WHEEL", "p-2.dist-info/RECORD"],
        "core/p-1-cp311-cp311-linux_x86_64.whl": ["a.py", "deleted.py", "a.so", "p-1.dist-info/WHEEL"],
    }
    for path, names in wheels.items():
        (tmp_path / path).parent.mkdir()
        with zipfile.ZipFile(tmp_path / path, "w") as archive:
            for name in names:
                archive.writestr(name, Path(path).parent.name)
    wheel.merge_wheels(tmp_path, tmp_path / "plain", tmp_path / "core")
    with zipfile.ZipFile(tmp_path / "p-2-cp311-cp311-linux_x86_64.whl") as archive:
        files = {name: archive.read(name).decode() for name in archive.namelist()}
    assert list(files) == [line.split(",")[0] for line in files.pop("p-2.dist-info/RECORD").splitlines()]
    assert files == {"a.py": "plain", "a.so": "core", "p-2.dist-info/WHEEL": "core"}
