"""A scratch volume is an `emptyDir` that needs no permission, and never counts as lasting storage."""

import itertools
import json
from pathlib import Path
from typing import Any

import anyio
import pytest
from msgspec.structs import replace
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import fake_world
from support.kubernetes.launches import SETTINGS, make_launch

from ffd.api.submit.capability_warnings import capability_warnings, required_claim
from ffd.api.submit.shells import fields_of
from ffd.compiler import compile_document
from ffd.core.packed_env import pack_artifact
from ffd.core.spec import Resources, Spec
from ffd.core.workflow.files.path_claims import claims_of
from ffd.errors import Refusal
from ffd.plugins.ports import Capabilities
from ffd.plugins.runtime.kubernetes.capabilities import capabilities_of
from ffd.plugins.runtime.kubernetes.manifest import checkpoint_storage
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.sidecar import with_sidecar_share
from ffd.plugins.runtime.kubernetes.pod_overlay import overlay_errors
from ffd.plugins.runtime.kubernetes.settings import PodTemplate
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.support import tenant_policy
from ffd.plugins.support.local_capabilities import local_capabilities

SCRATCH = {"mount": "/work", "scratch": True}
CREDENTIALS = {"FFD_ADDRESS": "http://127.0.0.1:1", "FFD_TOKEN": "t"}
TEMPLATE_CONFIG = """[[kubernetes.templates.nfs.pod.spec.containers]]
name = "task"
volumeMounts = [{name = "nfs", mountPath = "/mnt/nfs/"}]
"""


def compiled(**fields: Any) -> Spec:
    spec = compile_document({"tasks": {"a": {"run": "true", "volumes": [SCRATCH], **fields}}}).spec
    assert spec is not None
    return spec


def scratch_of(pod: dict[str, Any]) -> dict[str, Any]:
    (mount,) = [each for each in pod["spec"]["containers"][0]["volumeMounts"] if each["mountPath"] == "/work"]
    return next(volume["emptyDir"] for volume in pod["spec"]["volumes"] if volume["name"] == mount["name"])


@pytest.mark.parametrize(("disk_bytes", "expected"), [(0, {}), (1000, {"sizeLimit": "1000"})])
def test_the_limit_is_the_disk_of_the_task_alone(disk_bytes: int, expected: dict[str, str]) -> None:
    resources = with_sidecar_share(SETTINGS, Resources(disk_bytes=disk_bytes))
    pod = pod_of(SETTINGS, make_launch(scratch_dirs=("/work",), resources=resources), 0, CREDENTIALS)
    assert scratch_of(pod) == expected


def test_a_scratch_volume_changes_nothing_else_in_a_pod() -> None:
    """In particular, checkpoints, artifacts and files are treated as in the container's own file system."""
    choices = (("", "ckpt"), ("", "/work"), ("", "out", "/work/out"), ({}, pack_artifact("m", "/work/m")))
    for claim, workdir, path, env in itertools.product(*choices):
        settings = replace(SETTINGS, checkpoint_claim=claim)
        launch = make_launch(script="true", argv=(), files={"f": "x"}, env=env, workdir=workdir)
        launch = replace(launch, keeps_checkpoint=True, checkpoint_path=path)
        pod = pod_of(settings, replace(launch, scratch_dirs=("/work",)), 0, {})
        assert pod["spec"]["volumes"].pop(-3) == {"name": "ffd-scratch-0", "emptyDir": {}}
        assert pod["spec"]["containers"][0]["volumeMounts"].pop(-3)["mountPath"] == "/work"
        assert pod == pod_of(settings, launch, 0, {})


def test_checkpoints_in_a_scratch_volume_count_as_lost() -> None:
    assert required_claim(compiled(workdir="/work", checkpoint={"path": "out"}).tasks[0]) == "checkpoint_claim"
    settings = replace(SETTINGS, templates={"any": PodTemplate()})
    launch = make_launch(scratch_dirs=("/work",), template="any", keeps_checkpoint=True, checkpoint_path="/work/out")
    assert checkpoint_storage.is_deleted_with_pod(settings, launch)


@pytest.mark.parametrize(
    ("capabilities", "is_mounted"),
    [(capabilities_of(SETTINGS), True), (local_capabilities(()), False), (Capabilities(claims=("data",)), False)],
    ids=["kubernetes", "local", "a plugin that mounts claims"],
)
def test_a_runtime_without_scratch_volumes_warns_and_guards_artifacts(
    capabilities: Capabilities, is_mounted: bool
) -> None:
    spec = tenant_policy.with_private_scratch(compiled(), capabilities)
    tenant_policy.check(tenant_policy.requested_resources(spec), "team", capabilities)
    warnings = [text.partition(":")[0] for text in capability_warnings(spec, capabilities)]
    assert warnings == ([] if is_mounted else ["scratch volumes are not mounted"])

    launch = make_launch(scratch_dirs=("/work",), env=pack_artifact("m", "/work/m.bin"))
    claims = claims_of(replace(launch, is_scratch_private=spec.tasks[0].is_scratch_private))
    assert list(claims) == ([] if is_mounted else ["/work/m.bin"])


def test_the_shell_of_a_task_has_its_scratch_volumes() -> None:
    assert fields_of(compiled().tasks[0], {})["volumes"] == [SCRATCH]


def test_a_template_that_has_changed_since_the_submission_is_checked_again() -> None:
    overlay = {"spec": {"containers": [{"name": "task", "volumeMounts": [{"name": "nfs", "mountPath": "/work"}]}]}}
    settings = replace(SETTINGS, templates={"nfs": PodTemplate(pod=overlay)})
    with pytest.raises(Unstartable, match="overlaps /work, which the template nfs mounts"):
        pod_of(settings, make_launch(scratch_dirs=("/work",), template="nfs"), 0, {})


def test_a_template_may_use_the_name_of_a_scratch_volume_for_tasks_that_have_none() -> None:
    volume = {"name": "ffd-scratch-0", "nfs": {"server": "nfs", "path": "/"}}
    overlay = {"spec": {"volumes": [volume]}}
    settings = replace(SETTINGS, templates={"nfs": PodTemplate(pod=overlay)})
    assert overlay_errors(overlay) == []
    assert volume in pod_of(settings, make_launch(template="nfs"), 0, {})["spec"]["volumes"]
    with pytest.raises(Unstartable, match="needs the name ffd-scratch-0, which the template nfs uses"):
        pod_of(settings, make_launch(scratch_dirs=("/work",), template="nfs"), 0, {})


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.slow
async def test_a_daemon_mounts_it_in_every_gang_role_unless_a_template_is_in_the_way(tmp_path: Path) -> None:
    sources: list[dict[str, Any]] = []

    def behave(pod: dict[str, Any]) -> Life:
        sources.append(scratch_of(pod))
        return Life()

    def document(**task: Any) -> bytes:
        return json.dumps({"tasks": {"a": task}}).encode()

    async with fake_world(tmp_path) as world:
        world.nodes.behave = behave
        config = Path(config_of(world))
        config.write_text(config.read_text() + TEMPLATE_CONFIG)
        daemon = RealDaemon(tmp_path / "d", "--config", str(config))
        await daemon.start()
        try:
            async with daemon.client() as client:
                for mount in ("/mnt", "/mnt/nfs", "/mnt/nfs/tmp"):
                    with pytest.raises(Refusal, match=f"the scratch volume at {mount} overlaps /mnt/nfs, which"):
                        await client.submit(document(run="true", template="nfs", volumes=[{**SCRATCH, "mount": mount}]))
                roles = {"one": {"command": ["a"]}, "two": {"command": ["b"]}}
                accepted = await client.submit(document(roles=roles, volumes=[SCRATCH]))
                await until_succeeded(client, str(accepted.workflow))
        finally:
            await anyio.to_thread.run_sync(daemon.stop)
    assert sources == [{}, {}]
