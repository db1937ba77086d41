"""Test how pods get the SDK.

The container command runs locally, with a Python that has no packages and a temporary directory in place of /ffd.
"""

import asyncio
import base64
import json
import subprocess
import threading
import venv
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support.kubernetes.fake_api import error_response
from support.kubernetes.kubernetes_world import A, KubernetesWorld, in_cluster
from support.kubernetes.launches import SETTINGS, command_of, expanded, make_launch

from ffd.errors import Unavailable
from ffd.plugins.runtime.kubernetes import pod_client
from ffd.plugins.runtime.kubernetes.manifest import sdk_volume
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.manifest.sdk_volume import sdk_map
from ffd.testing.conformance.runtime import Wish, attempt_of, launched_waiting, opened

pytestmark = [pytest.mark.process, pytest.mark.slow]

MAPS = "/api/v1/namespaces/ffd/configmaps"
PROGRAM = "from ffd.errors import Refusal; import ffd, of_image; ffd.submit; print(ffd.current().run)"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    """Create the root directory of a container whose image sets PYTHONPATH. It is also the working directory."""
    venv.create(tmp_path / "usr", symlinks=True)
    for directory in ("ffd/sdk", "ffd/home", "app"):
        (tmp_path / directory).mkdir(parents=True)
    for name, text in sdk_map()["data"].items():
        (tmp_path / "ffd/sdk" / name).write_text(text)
    (tmp_path / "ffd/sdk/sdk.zip").write_bytes(base64.b64decode(sdk_map()["binaryData"]["sdk.zip"]))
    (tmp_path / "app/of_image.py").write_text("def repeat(text, times): return {'text': text * times}")
    return tmp_path


def run(root: Path, **fields: Any) -> subprocess.CompletedProcess[str]:
    (container,) = pod_of(SETTINGS, make_launch(**{"argv": (), **fields}), 0, {})["spec"]["containers"]
    container["command"] = command_of(container)
    container = json.loads(json.dumps(container).replace("/ffd/", f"{root}/ffd/"))
    env = {"PATH": f"{root}/usr/bin:/usr/bin:/bin", "PYTHONPATH": f"{root}/app"}
    env |= {var["name"]: expanded(var["value"], {}) for var in container["env"]}
    command = [expanded(arg, env) for arg in container["command"]]
    return subprocess.run(command, env=env, cwd=root, capture_output=True, text=True)


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    "fields",
    [
        {"script": f"python -c '{PROGRAM}'"},
        {"argv": ("python3", "-c", PROGRAM)},
        {"argv": ("sh", "-c", f"python -c '{PROGRAM}'")},
        {"argv": ("env", "python3", "-c", PROGRAM), "env": {"PYTHONPATH": "$PYTHONPATH:/ffd/sdk"}},
    ],
)
def test_programs_import_sdk_and_keep_image_pythonpath(root: Path, fields: dict[str, Any]) -> None:
    result = run(root, **fields)
    assert result.stdout == "llm.7\n", result.stderr


def test_programs_are_registered_for_stacks_without_an_import(root: Path) -> None:
    program = "import signal; signal.raise_signal(signal.SIGURG); print(open('/proc/self/fd/1000').read())"
    result = run(root, argv=("python3", "-c", program))
    assert 'File "<string>", line 1 in <module>' in result.stdout, result.stderr


@pytest.mark.parametrize("program", ["/usr/bin/python3.12", "/app/server"])
def test_command_does_not_require_shell(program: str) -> None:
    (container,) = pod_of(SETTINGS, make_launch(argv=(program,)), 0, {})["spec"]["containers"]
    assert command_of(container)[0] == program


def test_ffd_installed_in_image_takes_precedence(root: Path) -> None:
    package = next(root.glob("usr/lib/*/site-packages")) / "ffd"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "cli.py").write_text("print('installed')")
    assert run(root, script="python -m ffd.cli").stdout == "installed\n"


def test_python_m_ffd_runs_the_installed_command_line_or_fails(root: Path) -> None:
    result = run(root, script="python -m ffd ls")
    assert result.returncode == 1 and result.stderr.startswith("error: this Python cannot run `python -m ffd`")

    package = next(root.glob("usr/lib/*/site-packages")) / "ffd"
    package.mkdir()
    (package / "__init__.py").touch()
    (package / "__main__.py").write_text("import sys; print(__name__, sys.argv[1:]); sys.exit(6)")
    result = run(root, script="python -m ffd ls")
    assert (result.returncode, result.stdout) == (6, "__main__ ['ls']\n"), result.stderr


def test_a_function_is_called_with_its_arguments(root: Path) -> None:
    text = "$(HOME) $$ 'é\"\\\n"
    result = run(root, function="of_image:repeat", with_={"text": text, "times": 2}, outputs=("text",))
    assert (result.returncode, result.stderr) == (0, "")
    assert json.loads((root / "ffd/output").read_text()) == {"text": text * 2}


def test_oversized_result_is_not_written_to_output_file(root: Path) -> None:
    """If the daemon is reachable, the SDK sends it the result instead. `test_real_nodes` covers that case."""
    result = run(root, function="of_image:repeat", with_={"text": "x", "times": 5_000}, outputs=("text",))
    assert result.returncode == 1 and "does not fit into $FFD_OUTPUT" in result.stderr
    assert "store a large value as an artifact" in result.stderr
    assert not (root / "ffd/output").exists()


@in_cluster
async def test_config_map_is_created_once_before_first_pod(world: KubernetesWorld) -> None:
    async with opened(world) as watched:
        for attempt in (A, attempt_of("b")):
            await watched.launch(world.order(attempt, Wish()))
    created = [call.rpartition("/")[2] for call in world.api.calls if call.startswith("POST /api/v1/namespaces")]
    assert created == ["configmaps", "configmaps", "pods", "pods"]  # The first request is a dry run.
    volume = next(entry for entry in next(world.api.pods())["spec"]["volumes"] if entry["name"] == "sdk")
    assert f"{MAPS}/{volume['configMap']['name']}" in world.api.objects


@pytest.mark.full
@in_cluster
async def test_first_launches_build_the_archive_once_outside_the_event_loop(world: KubernetesWorld) -> None:
    """A blocked event loop cannot renew the leader lease."""
    build, threads = sdk_volume.sdk_archive, []

    def recording_build(files: dict[str, bytes]) -> bytes:
        threads.append(threading.current_thread())
        return build(files)

    sdk_map.cache_clear()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sdk_volume, "sdk_archive", recording_build)
        async with opened(world) as watched:
            await asyncio.gather(*[watched.launch(world.order(attempt_of(name), Wish())) for name in "abc"])
    assert len(threads) == 1
    assert threads[0] is not threading.current_thread()


@in_cluster
async def test_a_rejected_config_map_fails_the_launch_but_a_missing_permission_delays_it(
    world: KubernetesWorld,
) -> None:
    async def deny(request: web.Request) -> web.Response:
        return error_response(403, "Forbidden", 'configmaps is forbidden: User "ffd" cannot create resource')

    async def reject(request: web.Request) -> web.Response:
        return error_response(403, "Forbidden", 'admission webhook "size" denied the request')

    path = f"{MAPS}/{sdk_map()['metadata']['name']}"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pod_client, "RECREATE_S", 0)
        async with opened(world) as watched:
            world.api.on_request("POST", MAPS, deny)
            with pytest.raises(Unavailable, match="configmaps is forbidden"):
                await watched.launch(world.order(A, Wish(), replicas=2))
            for _ in ("dry run", "protobuf", "JSON"):
                world.api.on_request("POST", MAPS, reject)
            await watched.launch(world.order(A, Wish(), replicas=2))
            await watched.until(lambda reports: len(reports) == 2)
            assert all("rejected the ConfigMap with ffd's SDK" in report.message for report in watched.reports)
            assert path not in world.api.objects and not list(world.api.pods())
            await launched_waiting(watched, world, attempt_of("b"))
            assert path in world.api.objects
