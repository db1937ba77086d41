"""An earlier run's files are moved aside and put back, whatever their names."""

import os
from pathlib import Path

import pytest

from ffd.runner.artifacts.earlier_files import EarlierFiles

pytestmark = pytest.mark.safety

NAMES = ["-rf", "a b", "$(x)", "*", "d|e", "back\\slash", "é", ".done", "deep/er/f", "a\nb", os.fsdecode(b"\xff")]


def found(directory: Path) -> set[str]:
    return {str(each.relative_to(directory)) for each in directory.rglob("*") if each.is_file()}


def test_files_with_any_name_are_moved_and_put_back(tmp_path: Path, capsys) -> None:
    out = tmp_path / "my project/out [1]"
    out.mkdir(parents=True)
    (out / "mine\nx").write_text("the user's")
    data, log = out.with_name("my data"), out.with_name("log")
    data.touch()
    log.touch()

    def opened(run: int) -> EarlierFiles:
        versions = f"code 1 \ndata 0e{run // 3} {data}\nlog {run} {log}"
        plan = {"key": "k", "work": "w", "opening": f"{run}.1", "mode": "alone", "mentions": [], "versions": versions}
        directory = EarlierFiles(str(tmp_path / "records"), str(out), plan, {"FFD_RUN": f"w.{run}"})
        directory.open()
        return directory

    directory = opened(1)
    for name in NAMES:
        (out / name).parent.mkdir(parents=True, exist_ok=True)
        (out / name).touch()
    log.write_text("The task wrote this, so it is not an input.")
    assert not directory.close()
    opened(2)
    assert found(out) == {"mine\nx", *NAMES}
    directory = opened(3)
    [aside] = out.parent.glob(".ffd/earlier/w.1-*")
    assert f"moved the files that w.1 wrote in {out} to {aside}; delete them" in capsys.readouterr().err
    assert (found(out), found(aside / out.name)) == ({"mine\nx"}, set(NAMES))
    assert directory.close()
    assert (found(out), aside.exists()) == ({"mine\nx", *NAMES}, False)
