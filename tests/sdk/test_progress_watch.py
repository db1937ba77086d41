"""The wrapper's regular check for unsaved progress, which must warn before a node is lost."""

import queue
from pathlib import Path
from types import SimpleNamespace

import pytest

from ffd.portable.checkpoint_dir import CheckpointLink
from ffd.runner import progress_watch


def test_running_program_gets_one_warning_about_its_checkpoint(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(progress_watch, "INTERVAL_S", 0.01)
    (tmp_path / "initial.pt").touch()
    warnings = queue.Queue()
    daemon = SimpleNamespace(warn_of_lost_progress=warnings.put)
    plan, env = {"keeps_checkpoint": True}, {"FFD_RANK": "0"}
    setup = SimpleNamespace(
        rank=0, plan=plan, env=env, directory=str(tmp_path.resolve()), checkpoint=None, daemon=daemon
    )
    watch = progress_watch.ProgressWatch(setup)
    (tmp_path / "config.json").touch()  # While the program runs, only the names of checkpoints count.
    with watch.watching():
        (tmp_path / "last.ckpt").touch()
        assert warnings.get(timeout=60).startswith("the program wrote last.ckpt,")
    watch.check(has_ended=True)
    assert warnings.empty()


def test_link_that_is_replaced_after_a_save_gets_a_warning(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    work, shared, warnings = tmp_path.resolve() / "work", tmp_path.resolve() / "shared", []
    work.mkdir()
    shared.mkdir()
    monkeypatch.chdir(work)
    link = CheckpointLink.at("out", str(shared))
    link.create(False, "1")
    plan, env = {"checkpoint": "out"}, {"FFD_RANK": "0", "FFD_CHECKPOINT_DIR": str(shared)}
    daemon = SimpleNamespace(warn_of_lost_progress=warnings.append)
    setup = SimpleNamespace(rank=0, plan=plan, env=env, directory=str(work), checkpoint=link, daemon=daemon)
    watch = progress_watch.ProgressWatch(setup)
    (work / "out/state").touch()
    watch.check(has_ended=False)
    assert not warnings
    (work / "out").unlink()
    (work / "out").mkdir()
    (work / "out/state").touch()
    watch.check(has_ended=False)
    assert "wrote out/state, which the next attempt may not get; it replaced out itself" in warnings[0]


@pytest.mark.parametrize("is_private", [False, True])
def test_a_directory_that_is_deleted_with_the_pod_gets_a_warning_once_it_is_used(
    is_private: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    work, saved, warnings = tmp_path.resolve() / "work", tmp_path.resolve() / "saved", []
    work.mkdir()
    saved.mkdir()
    monkeypatch.chdir(work)
    plan, env = {"loses_checkpoint": True}, {"FFD_CHECKPOINT_DIR": str(saved)}
    daemon = SimpleNamespace(warn_of_lost_progress=lambda text, is_directory_lost: warnings.append(text))
    directory = str(work) if is_private else ""
    setup = SimpleNamespace(rank=0, plan=plan, env=env, directory=directory, checkpoint=None, daemon=daemon)
    watch = progress_watch.ProgressWatch(setup)
    watch.check(has_ended=True)
    assert not warnings
    (saved / "step").touch()
    watch.check(has_ended=False)
    watch.check(has_ended=True)
    (warning,) = warnings
    assert "saved/step, which is deleted with the pod" in warning
