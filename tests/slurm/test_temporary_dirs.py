"""Each attempt has its own part of a Slurm job's temporary directories, and ffd deletes only that part."""

import os

import pytest
from support.conformance.runtime_worlds import A, launch_of

from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.slurm import commands
from ffd.plugins.runtime.slurm.temporary_dirs import TemporaryDirs
from ffd.testing.conformance.runtime import attempt_of

pytestmark = pytest.mark.safety


def test_only_the_replicas_of_one_attempt_share_a_directory(tmp_path):
    env = dict.fromkeys(("SLURM_TMPDIR", "TMPDIR"), str(tmp_path))
    dirs = TemporaryDirs(env)
    (path,) = {path for rank in (0, 1, 1) for path in dirs.provide(launch_of(A, 2), rank, env).values()}
    assert os.path.dirname(path) == str(tmp_path)
    assert dirs.provide(launch_of(attempt_of(99)), 0, env)["TMPDIR"] != path
    assert [dirs.release(ReplicaExited(A, rank, 0)) for rank in (0, 0, 1, 1)] == [set(), set(), {path}, set()]


@pytest.mark.parametrize(("code", "is_named", "is_kept"), [(0, False, False), (0, True, True), (1, False, True)])
def test_the_only_copy_of_an_artifact_is_kept(tmp_path, code, is_named, is_kept):
    env = {"SLURM_TMPDIR": str(tmp_path)}
    dirs = TemporaryDirs(env)
    path = dirs.provide(launch_of(A, env={"FFD_ARTIFACT_model": "model"}), 0, env)["SLURM_TMPDIR"]
    uri = f"{path}/model" if is_named else "ffd://model"
    assert (not dirs.release(ReplicaExited(A, 0, code, outputs=(("model", {"uri": uri}),)))) == is_kept


def test_the_users_own_tmpdir_is_passed_on_unchanged(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    monkeypatch.delenv("SLURM_JOB_ID", raising=False)
    assert commands.environment()["TMPDIR"] == str(tmp_path)
    for env in (commands.environment(), {"TMPDIR": "/tmp"}, {}):
        assert TemporaryDirs(env).provide(launch_of(A), 0, env) == {}
    monkeypatch.setenv("SLURM_JOB_ID", "7")  # The directory may then belong to the daemon's job.
    assert "TMPDIR" not in commands.environment()
