"""The kubelet applies `fsGroup` to the files of every volume whose source is writable."""

import pytest
from support.kubernetes.launches import make_launch

from ffd.core.spec import Volume
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings


@pytest.mark.parametrize(
    ("flags", "run_claim", "expected"),
    [((True,), "", True), ((True, True), "", True), ((True, False), "", False), ((True,), "data", False)],
)
def test_claim_is_read_only_if_all_its_mounts_are(flags, run_claim, expected):
    volumes = tuple(Volume("data", f"/data{number}", read_only=flag) for number, flag in enumerate(flags))
    settings = KubernetesSettings(image="x", claims=("data",), run_claim=run_claim)
    pod = pod_of(settings, make_launch(volumes=volumes), 0, {})["spec"]
    (claim,) = [volume["persistentVolumeClaim"] for volume in pod["volumes"] if "persistentVolumeClaim" in volume]
    assert claim.get("readOnly", False) == expected


@pytest.mark.parametrize("use_fs_group", [False, True])
def test_operator_can_omit_the_group(use_fs_group):
    pod = pod_of(KubernetesSettings(image="x", use_fs_group=use_fs_group), make_launch(), 0, {})["spec"]
    assert pod["securityContext"]["runAsUser"] == 1000
    assert {key.startswith("fsGroup") for key in pod["securityContext"]} == {False, use_fs_group}
