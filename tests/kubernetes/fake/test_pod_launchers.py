"""Test the manifests of pods with a launcher or a host file. `test_real_staging.py` runs such pods."""

import json
from types import SimpleNamespace
from typing import Any

import pytest
from support.kubernetes.launches import SETTINGS, command_of, make_launch

from ffd.core.effects import Staging
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import SDK_DIR
from ffd.runner.wrapper import fit_outputs

CREDENTIALS = {"FFD_ADDRESS": "grpcs://ffd:7443", "FFD_TOKEN": "t"}
PROGRAMS = ({"argv": ("python3", "a.py")}, {"argv": (), "script": "python3 a.py"}, {"argv": (), "function": "a:f"})


@pytest.mark.parametrize("program", PROGRAMS)
@pytest.mark.parametrize("replicas", [1, 2])
@pytest.mark.parametrize("launcher", ["none", "torchrun", "mpi", "ray"])
def test_no_launcher_hides_the_sdk(launcher: str, replicas: int, program: dict[str, Any]) -> None:
    pod = pod_of(SETTINGS, make_launch(replicas, launcher=launcher, **program), replicas - 1, CREDENTIALS)
    setup = command_of(pod["spec"]["containers"][0])[2]
    assert "PYTHONPATH" in setup and SDK_DIR in setup


def test_mpi_in_one_pod_needs_no_shell_or_python() -> None:
    pod = pod_of(SETTINGS, make_launch(launcher="mpi", argv=("solve",)), 0, {})
    assert command_of(pod["spec"]["containers"][0]) == ["mpirun", "-np", "1", "solve"]


def test_only_gangs_get_a_host_file() -> None:
    def host_files(**fields: Any) -> list[str]:
        (container,) = pod_of(SETTINGS, make_launch(2, **fields), 1, {})["spec"]["containers"]
        return [each["value"] for each in container["env"] if each["name"] == "FFD_HOSTFILE"]

    assert host_files() == ["/ffd/gang/hosts"] and host_files(env={"FFD_HOSTFILE": "mine"}) == ["mine"]
    assert "hostfile" not in json.dumps(pod_of(SETTINGS, make_launch(), 0, {})).lower()


def test_mpi_in_one_pod_with_python_gets_the_launcher() -> None:
    launch = make_launch(launcher="mpi", argv=("solve",), staging=Staging())
    command = command_of(pod_of(SETTINGS, launch, 0, CREDENTIALS)["spec"]["containers"][0])
    assert json.loads(command[-5])["is_alone"] and command[-4:] == ["mpirun", "-np", "1", "solve"]


def test_the_task_wrapper_passes_on_the_error_of_a_launcher() -> None:
    setup: Any = None
    lines = fit_outputs(setup, "rows=3\nFFD_FAILURE=error Ray has lost its node\n", has_succeeded=False)
    assert lines == ["FFD_FAILURE=error Ray has lost its node"]


@pytest.mark.safety
def test_outputs_that_bypass_the_termination_message_are_masked() -> None:
    posted = []
    env = {"KEY": "hf_madeup0123456789", "FFD_SECRET_NAMES": "KEY"}
    daemon = SimpleNamespace(post=lambda route, body: posted.append(body["outputs"]))
    setup = SimpleNamespace(plan={"output_bytes": 10}, env=env, daemon=daemon, rank=0)
    assert fit_outputs(setup, "rows=3\nurl=?t=hf_madeup0123456789\n", has_succeeded=True) == []
    assert posted == [{"rows": "3", "url": "?t=***SECRET***"}]
