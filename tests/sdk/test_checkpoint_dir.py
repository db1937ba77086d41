"""Filling a checkpoint directory, also when the attempt is killed or replaced while it does so."""

import contextlib
import os
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from ffd.errors import Refusal
from ffd.portable.checkpoint_dir import CheckpointLink, can_link
from ffd.runner.artifacts.leftovers import stored_leftovers
from ffd.runner.s3.copier import files_in

FILES = {"a": "1", "b/c": "2", "b/d": "3", "inner": "2", "outer/e": "4"}


class Killed(BaseException):
    pass


def new_attempt(root: Path, name: str) -> CheckpointLink:
    """Create a private directory with files below `out`, and links to files inside and outside of it."""
    work = root / name
    for path, text in {"out/a": "1", "out/b/c": "2", "out/b/d": "3", "data/e": "4"}.items():
        (work / path).parent.mkdir(parents=True, exist_ok=True)
        (work / path).write_text(text)
    (work / "out/inner").symlink_to("b/c")
    (work / "out/outer").symlink_to("../data")
    (root / "shared").mkdir(exist_ok=True)
    return CheckpointLink.at(str(work / "out"), str(root / "shared"))


def contents(link: CheckpointLink) -> dict[str, str]:
    root = Path(link.path)
    return {str(path.relative_to(root)): path.read_text() for path in root.rglob("*") if not path.is_dir()}


def test_next_attempt_has_all_initial_files_wherever_the_first_was_killed(tmp_path: Path) -> None:
    for steps in count():
        first, remaining = new_attempt(tmp_path / str(steps), "1"), iter(range(steps))

        def mortal(function, remaining=remaining):
            def call(*args, **kwargs):
                if next(remaining, None) is None:
                    raise Killed
                return function(*args, **kwargs)

            return call

        with pytest.MonkeyPatch.context() as patch:
            for name in ("mkdir", "link", "symlink", "rename", "fsync", "rmdir", "unlink"):
                patch.setattr(os, name, mortal(getattr(os, name)))
            with contextlib.suppress(Killed):
                first.create(first.recover(), "1")
        second = new_attempt(tmp_path / str(steps), "2")
        second.create(second.recover(), "2")
        assert contents(second) == FILES and sorted(os.listdir(second.path)) == ["a", "b", "inner", "outer"]
        if first.is_intact():
            assert steps > 15 and os.readlink(f"{second.path}/inner") == "b/c"
            return


def test_replaced_attempt_never_overwrites_progress(tmp_path: Path) -> None:
    first, second = new_attempt(tmp_path, "1"), new_attempt(tmp_path, "2")

    def run_second_attempt() -> None:
        second.create(second.recover(), "2")
        Path(second.path, "a").write_text("saved")

    with pytest.raises(FileNotFoundError):
        first.create(first.recover(), "1", confirm=run_second_attempt)
    assert contents(second) == FILES | {"a": "saved"}


def test_path_that_is_a_file_is_refused(tmp_path: Path) -> None:
    new_attempt(tmp_path, "1")
    with pytest.raises(Refusal, match=r"`checkpoint\.path` is the file"):
        CheckpointLink.at(f"{tmp_path}/1/data/e", f"{tmp_path}/shared").create(True, "1")


def test_link_in_the_snapshot_leads_to_the_checkpoint_directory(tmp_path: Path) -> None:
    new_attempt(tmp_path, "1")
    (tmp_path / "1/latest").symlink_to("out")
    link = CheckpointLink.at(f"{tmp_path}/1/latest", f"{tmp_path}/shared")
    link.create(link.recover(), "1")
    assert (tmp_path / "1/latest").resolve() == (tmp_path / "1/out").resolve() == tmp_path / "shared"
    assert CheckpointLink.at(link.path, link.directory) == link


def test_copy_to_s3_includes_the_checkpoint_directory(tmp_path: Path) -> None:
    link = new_attempt(tmp_path, "1")
    link.create(link.recover(), "1")
    names = files_in(f"{tmp_path}/1", link.directory, skipped=[])
    assert sorted(names) == ["data/e", *(f"out/{name}" for name in FILES)]


@pytest.mark.parametrize(
    ("path", "workdir", "expected"),
    [
        ("out", "", True),
        ("./out/", "sub", True),
        ("../out", "sub", True),
        (".", "", False),
        ("..", "a/b", False),
        ("../out", "", False),
    ],
)
def test_only_a_path_beside_or_below_the_working_directory_is_linked(path: str, workdir: str, expected: bool) -> None:
    assert can_link(path, workdir) == expected


def test_pod_keeps_no_records_in_its_checkpoint_directory(tmp_path: Path) -> None:
    link = new_attempt(tmp_path, "1")
    link.create(link.recover(), "1")
    env = {"FFD_RANK": "0", "FFD_CHECKPOINT_DIR": link.directory}
    stored_leftovers(SimpleNamespace(rank=0, env=env, plan={"ranks": 1, "shared": [link.directory]}), f"{link.path}/b")
    assert contents(link) == FILES
