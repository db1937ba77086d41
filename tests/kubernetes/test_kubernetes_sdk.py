"""The SDK in pods: the container's command runs here, with a Python that has no packages, and /ffd in a folder."""

from __future__ import annotations

import base64
import json
import subprocess
import venv
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from fake_api import refusal
from kubernetes_world import A, KubernetesWorld, in_cluster
from test_kubernetes_pure import SETTINGS, expanded, order_of

from ffd.plugins.runtime.kubernetes import pod_client
from ffd.plugins.runtime.kubernetes.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.sdk_volume import sdk_map
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

MAPS = "/api/v1/namespaces/ffd/configmaps"
PROGRAM = "from ffd.errors import Refusal; import ffd, of_image; ffd.submit; print(ffd.current().run)"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Of a container whose image has a PYTHONPATH of its own. It is the working directory, too."""
    venv.create(tmp_path / "usr", symlinks=True)
    for folder in ("ffd/sdk", "ffd/home", "app"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "ffd/sdk/ffd.py").write_text(sdk_map()["data"]["ffd.py"])
    (tmp_path / "ffd/sdk/sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    (tmp_path / "app/of_image.py").write_text("def repeat(text, times): return {'text': text * times}")
    return tmp_path


def run(root: Path, **fields: Any) -> subprocess.CompletedProcess[str]:
    (container,) = pod_of(SETTINGS, order_of(**{"argv": (), **fields}), 0, {})["spec"]["containers"]
    container = json.loads(json.dumps(container).replace("/ffd/", f"{root}/ffd/"))
    env = {"PATH": f"{root}/usr/bin:/usr/bin:/bin", "PYTHONPATH": f"{root}/app"}
    env |= {one["name"]: expanded(one["value"], {}) for one in container["env"]}
    command = [expanded(word, env) for word in container["command"]]
    return subprocess.run(command, env=env, cwd=root, capture_output=True, text=True)


@pytest.mark.parametrize(
    "fields",
    [
        {"script": f"python -c '{PROGRAM}'"},
        {"argv": ("python3", "-c", PROGRAM)},
        {"argv": ("sh", "-c", f"python -c '{PROGRAM}'")},
        {"argv": ("env", "python3", "-c", PROGRAM), "env": {"PYTHONPATH": "$PYTHONPATH:/ffd/sdk"}},
    ],
)
def test_programs_import_the_sdk_and_keep_the_path_of_their_image(root: Path, fields: dict[str, Any]) -> None:
    done = run(root, **fields)
    assert done.stdout == "llm.7\n", done.stderr


@pytest.mark.parametrize("program", ["/usr/bin/python3.12", "/app/server"])
def test_a_command_needs_no_shell(program: str) -> None:
    (container,) = pod_of(SETTINGS, order_of(argv=(program,)), 0, {})["spec"]["containers"]
    assert container["command"][0] == program


def test_an_ffd_that_the_image_has_installed_wins(root: Path) -> None:
    package = next(root.glob("usr/lib/*/site-packages")) / "ffd"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "cli.py").write_text("print('installed')")
    assert run(root, script="python -m ffd.cli").stdout == "installed\n"


def test_a_function_is_called_with_its_arguments(root: Path) -> None:
    text = "$(HOME) $$ 'é\"\\\n"
    done = run(root, function="of_image:repeat", with_={"text": text, "times": 2}, outputs=("text",))
    assert (done.returncode, done.stderr) == (0, "")
    assert json.loads((root / "ffd/output").read_text()) == {"text": text * 2}


def test_a_result_is_not_written_where_kubernetes_would_cut_it(root: Path) -> None:
    """With a daemon in reach it goes there: `test_real_nodes`."""
    done = run(root, function="of_image:repeat", with_={"text": "x", "times": 5_000}, outputs=("text",))
    assert done.returncode == 1 and "daemon.advertise_to_tasks" in done.stderr
    assert not (root / "ffd/output").exists()


@in_cluster
async def test_the_config_map_is_created_once_and_before_the_first_pod(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        for attempt in (A, attempt_of("b")):
            await watched.launch(world.order(attempt, Wish()))
    created = [call.rpartition("/")[2] for call in world.api.calls if call.startswith("POST /api/v1/namespaces")]
    assert created == ["configmaps", "pods", "pods"]
    volume = next(one for one in next(world.api.pods())["spec"]["volumes"] if one["name"] == "sdk")
    assert f"{MAPS}/{volume['configMap']['name']}" in world.api.objects


@in_cluster
async def test_tasks_run_without_the_right_to_config_maps_which_may_come_later(world: KubernetesWorld) -> None:
    async def refuse(request: web.Request) -> web.Response:
        return refusal(403, "Forbidden", 'User "ffd" cannot create resource "configmaps"')

    path = f"{MAPS}/{sdk_map()['metadata']['name']}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pod_client, "RECREATE_S", 0)
        async with opened(world) as watched:
            world.api.on_request("POST", MAPS, refuse)
            await launched_waiting(watched, world, A)
            assert path not in world.api.objects
            await launched_waiting(watched, world, attempt_of("b"))
            assert path in world.api.objects
