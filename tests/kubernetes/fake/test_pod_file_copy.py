"""`ffd cp` on Kubernetes: which pod runs the sender, and what it may read. Local directories stand for the mounts."""

import asyncio
import json
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace
from support.kubernetes.fake_api import merged
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import A, fake_world

from ffd.core.effects import Launch, Staging
from ffd.core.spec import Volume
from ffd.errors import Refusal
from ffd.plugins.interfaces.task_files import FileRequest
from ffd.plugins.replica_access import Command, Output
from ffd.plugins.runtime.kubernetes import helper_pods
from ffd.plugins.runtime.kubernetes.manifest.pod_layout import persistent_dirs
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings
from ffd.plugins.runtime.kubernetes.streams import file_copy, pod_streams
from ffd.testing.conformance.runtime import Wish

pytestmark = pytest.mark.process

LAUNCH = Launch(A, "w.1", "team", (), keeps_checkpoint=True, checkpoint_path="out", staging=Staging(code="0" * 64))
SETTINGS = KubernetesSettings(image="any", checkpoint_claim="checkpoints")


class Exec:
    """Runs the sender on this machine, with `root` in place of the pod's /ffd."""

    def __init__(self, root: Path, command: Command) -> None:
        self._root, self._command = root, command

    async def write(self, program: bytes) -> None:
        self._program = program.replace(b"'/ffd/", f"'{self._root}/".encode())

    async def close_input(self) -> None:
        pass

    async def read(self) -> Output:
        done = await asyncio.to_thread(subprocess.run, self._command.argv, input=self._program, capture_output=True)
        return Output(done.stdout, done.stderr, done.returncode)


def test_a_running_pod_sends_its_files_and_a_reader_pod_those_of_an_ended_one(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("home/work", "checkpoint", "identity"):
        (tmp_path / name).mkdir(parents=True)
    (tmp_path / "checkpoint/model").write_text("weights\n")
    (tmp_path / "home/work/out").symlink_to(tmp_path / "checkpoint")
    manifests: list[Any] = []

    async def scenario() -> None:
        async with fake_world(tmp_path, checkpoint_claim="checkpoints", user_id=1000) as world:

            @asynccontextmanager
            async def run_in_pod(api: Any, replica: Any, command: Command) -> AsyncIterator[Exec]:
                manifests.append(world.api.objects[pod_streams.path_of(replica.pod)])
                yield Exec(tmp_path, command)

            def schedule(path: str, pod: dict[str, Any]) -> None:
                if "-reader-" in path and path in world.api.objects and not pod["spec"].get("nodeName"):
                    world.api.change(path, merged(pod, {"spec": {"nodeName": "node-0000"}}))

            async def copy(path: str, launch: Launch = LAUNCH) -> bytes:
                async with runtime.send_files(FileRequest(replace(launch, project=saving.project), 0, path)) as sender:
                    return (await sender.read()).stdout

            monkeypatch.setattr(pod_streams, "_run_in_pod", run_in_pod)
            monkeypatch.setattr(helper_pods, "POLL_S", 0.01)
            world.api.controllers.append(schedule)
            runtime, saving = await world.open(), replace(world.order(A, Wish(waits=True)), keeps_checkpoint=True)
            try:
                await runtime.launch(saving, dict)
                await runtime._attempts[A][0].has_left_pending.wait()
                assert b"\nweights\n" in await copy("out/model")
                assert json.loads(await copy("/ffd/identity/token"))["code"] == "forbidden"
                ended = replace(LAUNCH, attempt=replace(A, attempt=A.attempt + 1))
                assert b"\nweights\n" in await copy("out/model", ended)
                world.nodes.behave = lambda pod: Life(fault="InvalidImageName")
                with pytest.raises(Refusal, match=r"cannot start a pod .* image name is invalid") as error:
                    await copy("out", ended)
                assert "checkpoint of the claim checkpoints" in error.value.hint
                readers = [pod for path, pod in world.api.objects.items() if "/pods/ffd-reader-" in path]
                assert all(pod["metadata"].get("deletionTimestamp") for pod in readers)
            finally:
                await runtime.close()

    asyncio.run(asyncio.wait_for(scenario(), 120))
    task, reader = manifests[0], manifests[-1]
    (container,), mounts = reader["spec"]["containers"], task["spec"]["containers"][0]["volumeMounts"]
    assert container["volumeMounts"] == [{**each, "readOnly": True} for each in mounts if "subPath" in each]
    assert reader["spec"]["securityContext"] == task["spec"]["securityContext"]
    assert reader["metadata"]["namespace"] == task["metadata"]["namespace"]
    assert "ffd/owner" not in reader["metadata"]["labels"] and not reader["metadata"].get("finalizers")


@pytest.mark.parametrize(
    ("changes", "path", "claim", "hint"),
    [
        ({}, "logs", "checkpoints", "copy a path in out, or pass --checkpoint"),
        ({}, "out/../logs", "checkpoints", "copy a path in out, or pass --checkpoint"),
        ({"checkpoint_path": ""}, "out", "checkpoints", "copy with --checkpoint"),
        ({"staging": Staging(stored={"files": ""})}, "out", "", "`ffd artifact ls w.1` lists what it stored"),
        ({}, "out", "", "set kubernetes.checkpoint_claim"),
        ({"keeps_checkpoint": False, "checkpoint_path": ""}, "out", "checkpoints", "store_on_failure: true"),
        ({"checkpoint_path": "/data/a/b", "volumes": (Volume("c", "/data"),)}, "x", "", "has /data/a as its `workdir`"),
        ({"forgotten_count": A.attempt}, "out", "checkpoints", "of the claim checkpoints"),
    ],
)
def test_what_an_ended_pod_has_lost_is_explained(changes: dict[str, Any], path: str, claim: str, hint: str) -> None:
    request = FileRequest(replace(LAUNCH, **changes), 0, path)
    with pytest.raises(Refusal) as error:
        file_copy.program_for_ended(replace(SETTINGS, checkpoint_claim=claim), request)
    assert hint in error.value.hint


@pytest.mark.parametrize(
    ("directory", "claim", "sub_path"),
    [("/ffd/kept/train.0.checkpoint-kept", "checkpoints", str(A.workflow)), ("/data/a/.ffd-kept-1", "c", "team")],
)
def test_a_kept_checkpoint_can_be_copied_and_registered(directory: str, claim: str, sub_path: str) -> None:
    launch = replace(LAUNCH, kept_dirs=(directory,), volumes=(Volume("c", "/data", "team"),))
    request = FileRequest(launch, 0, f"{directory}/1a/checkpoint-3")
    program, source = file_copy.program_for_ended(SETTINGS, request)
    assert (source.claim, source.mount["subPath"]) == (claim, sub_path)
    assert f"'roots': ['{directory}']".encode() in program
    assert f"'{directory}']".encode() in file_copy.program_for_running(SETTINGS, request)
    assert source.mount["mountPath"] in persistent_dirs(SETTINGS, launch)
    with pytest.raises(Refusal, match="deleted with it"):
        file_copy.program_for_ended(SETTINGS, FileRequest(launch, 0, f"{directory}/../other"))
