"""The pod of `ffd shell REF/TASK` can read the original checkpoint, but writes only to its own."""

import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace
from support.kubernetes.launches import SETTINGS, A, make_launch

from ffd.cli.debugging.shell import use_shell
from ffd.cli.debugging.shell_session import ShellSession
from ffd.core.effects import Staging
from ffd.errors import Refusal
from ffd.host.sdk_files import sdk_files
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of


def test_the_original_checkpoint_is_mounted_read_only() -> None:
    shell = {"checkpoint_dir": "900/train.3.checkpoint", "run_workflow": 900}
    launch = make_launch(keeps_checkpoint=True, checkpoint_path="out", staging=Staging(code="0" * 64, shell=shell))
    settings = replace(SETTINGS, checkpoint_claim="checkpoints", run_claim="runs")
    pod = pod_of(settings, launch, 0, {"FFD_ADDRESS": "http://127.0.0.1:1", "FFD_TOKEN": "t"})["spec"]
    mounts = {each["mountPath"]: each for each in pod["containers"][0]["volumeMounts"]}
    plan = json.loads(next(each["value"] for each in pod["containers"][0]["env"] if each["name"] == "FFD_STAGING_0"))
    original, own = mounts[plan["original_checkpoint"]], mounts["/ffd/checkpoint"]
    assert (original["subPath"], original["readOnly"]) == ("900/train.3.checkpoint", True)
    assert own["subPath"].startswith(f"{A.workflow}/") and not own.get("readOnly")
    assert not next(each for each in pod["volumes"] if each["name"] == own["name"])["persistentVolumeClaim"].get(
        "readOnly"
    )
    assert mounts["/ffd/run"]["subPath"] == "900/run"
    assert plan["shell"] == shell and "runner/shell/host.py" in sdk_files()


@pytest.mark.anyio
async def test_a_detached_shell_is_refused_if_the_cluster_forbids_exec() -> None:
    async def items(*arguments, **options):
        return [SimpleNamespace(attempt=1, state="running")]

    async def forbid(*arguments):
        raise Refusal("Kubernetes does not allow the daemon to use pods/exec", code="forbidden")

    opened = ShellSession(SimpleNamespace(items=items, _exec=forbid), 1, "shell.1")
    with pytest.raises(Refusal, match="pods/exec"):
        await use_shell(opened, "shell.1", detach=True)
    assert not opened.has_entered, "the command then cancels the shell"
