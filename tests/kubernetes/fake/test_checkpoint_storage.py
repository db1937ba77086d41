"""A pod's $FFD_CHECKPOINT_DIR is on a claim, or something watches it."""

import json
import os
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.kubernetes.launches import make_launch
from support.kubernetes.pod_settings import request_of, settings_of
from support.kubernetes.sidecar_checks import CREDENTIALS

from ffd.compiler import compile_document
from ffd.core.effects import Staging
from ffd.core.spec import Volume
from ffd.plugins.runtime.kubernetes.manifest.pod_layout import CHECKPOINT_PARENT, CHECKPOINTS
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.pod_overlay import overlay_errors
from ffd.portable.checkpoint_dir import is_inside
from ffd.runner import checkpoint_loss
from ffd.runner.checkpoint_loss import is_pod_directory
from ffd.runner.sidecar.environment import WATCHING_RANK

CLAIMS = [("", ""), ("", "runs"), ("saved", ""), ("saved", "runs"), ("runs", "runs")]  # for checkpoints, and for runs
PROGRAMS = [{}, {"script": "true"}, {"staging": Staging(code="0" * 64)}]


class Pod:
    def __init__(self, claims: tuple[str, str], **fields: Any) -> None:
        settings = replace(settings_of(""), checkpoint_claim=claims[0], run_claim=claims[1], claims=("own",))
        spec = pod_of(settings, make_launch(resources=request_of(settings), **fields), 0, CREDENTIALS)["spec"]
        (task,) = spec["containers"]
        claim_of = {each["name"]: each.get("persistentVolumeClaim", {}).get("claimName") for each in spec["volumes"]}
        env = {each["name"]: each.get("value") for each in task["env"]}
        self.volumes = claim_of
        self.claims = set(claim_of.values()) - {None}
        self.directory = env["FFD_CHECKPOINT_DIR"]
        self.around = [each for each in task["volumeMounts"] if is_inside(self.directory, each["mountPath"])]
        self.mounts = [claim_of[each["name"]] for each in self.around]
        self.plan = json.loads(env.get("FFD_STAGING_0", "{}"))
        watchers = ("loses_checkpoint" in self.plan, WATCHING_RANK in env)
        self.watchers_count = sum(watchers)


@pytest.mark.safety
@pytest.mark.parametrize("claims", CLAIMS)
def test_a_task_without_the_field_loses_no_checkpoint_silently_and_gets_no_other_claim(claims: tuple[str, str]) -> None:
    for program in PROGRAMS:
        pod = Pod(claims, **program)
        assert pod.claims == {claims[1]} - {""}
        assert pod.volumes.get("run", "") == claims[1]  # A template may mount that volume by its name.
        if claims == ("runs", "runs"):
            assert (pod.mounts, pod.watchers_count) == (["runs"], 0)
        else:
            assert (pod.mounts, pod.watchers_count) == ([None], 1)
        if pod.plan:  # The wrapper would rescue artifacts to any shared directory.
            assert (pod.directory in pod.plan["shared"]) == (pod.mounts == ["runs"])


@pytest.mark.parametrize("claims", CLAIMS)
def test_a_task_with_the_field_gets_the_checkpoint_claim(claims: tuple[str, str]) -> None:
    pod = Pod(claims, keeps_checkpoint=True)
    assert (pod.mounts, pod.watchers_count) == (([claims[0]], 0) if claims[0] else ([None], 1))


@pytest.mark.parametrize("claims", CLAIMS)
def test_the_volume_of_a_task_wins(claims: tuple[str, str]) -> None:
    pod = Pod(claims, keeps_checkpoint=True, checkpoint_path="/data/out", volumes=(Volume("own", "/data"),))
    assert (pod.directory, pod.mounts, pod.watchers_count) == ("/data/out", ["own"], 0)


@pytest.mark.parametrize("mount", ["/ffd", CHECKPOINTS, f"{CHECKPOINTS}/model", CHECKPOINT_PARENT])
def test_no_other_volume_can_be_in_the_way(mount: str) -> None:
    (fault,) = compile_document({"tasks": {"t": {"run": "true", "volumes": [{"claim": "own", "mount": mount}]}}}).faults
    assert "is reserved" in fault.message
    container = {"name": "task", "volumeMounts": [{"name": "own", "mountPath": mount}]}
    (error,) = overlay_errors({"spec": {"containers": [container]}})
    assert "outside /ffd" in error


def test_the_files_in_a_volume_do_not_count_as_lost(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    root = tmp_path / "saved"
    for name in ("my model/a", "mounted-file", "other/a"):
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).touch()
    table = "".join(f"/dev/vda {root}{name} ext4 rw 0 0\n" for name in ("", r"/my\040model", "/mounted-file"))
    (tmp_path / "mounts").write_text(table)
    monkeypatch.setattr(checkpoint_loss, "MOUNTS", tmp_path / "mounts")
    assert list(checkpoint_loss.files_beside_volumes(str(root))) == [f"{root}/other/a"]


@pytest.mark.parametrize("claims", CLAIMS)
def test_a_task_without_the_field_can_create_and_delete_its_directory(claims: tuple[str, str]) -> None:
    pod = Pod(claims)
    (mount,) = pod.around
    assert mount["mountPath"] == os.path.dirname(pod.directory)
    assert not mount.get("readOnly")
    assert is_pod_directory(pod.directory)


@pytest.mark.parametrize("forgotten_count", [0, 2])
def test_adding_the_field_keeps_the_place_on_the_claim(forgotten_count: int) -> None:
    before = Pod(("runs", "runs"), forgotten_count=forgotten_count)
    after = Pod(("runs", "runs"), forgotten_count=forgotten_count, keeps_checkpoint=True)
    assert f"{before.around[0]['subPath']}/{os.path.basename(before.directory)}" == after.around[0]["subPath"]


@pytest.mark.parametrize(("path", "count"), [("/tmp/out", 1), ("/data/out", 0), ("/ffd/run/a", 0), ("s3://b/out", 0)])
def test_a_path_outside_all_volumes_is_watched(path: str, count: int) -> None:
    pod = Pod(("runs", "runs"), keeps_checkpoint=True, checkpoint_path=path, volumes=(Volume("own", "/data"),))
    assert pod.watchers_count == count


def test_a_reader_of_kept_checkpoints_saves_on_the_claim_that_it_has_anyway() -> None:
    pod = Pod(("saved", "runs"), kept_dirs=("/ffd/kept/train.0.checkpoint-kept",))
    assert (pod.mounts, pod.claims, pod.watchers_count) == (["saved"], {"saved", "runs"}, 0)
