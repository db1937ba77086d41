"""Test the Kubernetes runtime against a real API server, with only the permissions in config/kubernetes."""

import asyncio
import json
import shutil
import ssl
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aiohttp
import anyio
import msgspec
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.daemon_runs import config_of, run_workflow, until_succeeded
from support.kubernetes.dra_checks import DRA_CHECKS, dra_world
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import NODES_COUNT, real_world, with_settings
from support.kubernetes.plane_fixtures import CONFIG, kill_while_gangs_start, kubeconfig, plane
from support.tiers import full_except
from support.waiting import eventually

from ffd.core.effects import Launch
from ffd.core.model import Place
from ffd.core.reports import LaunchFailed
from ffd.core.spec import Resources, Volume
from ffd.errors import Refusal
from ffd.plugins.interfaces import optional
from ffd.plugins.runtime.kubernetes.manifest.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings, PodTemplate
from ffd.sdk.blob_store.client import BlobClient
from ffd.testing.conformance.runtime import CHECKS, Check, Wish, attempt_of, launched_waiting, opened
from ffd.testing.polling import next_poll
from ffd.testing.ports import free_ports
from ffd.testing.postgres import new_database

__all__ = ["kubeconfig", "plane"]  # fixtures

DAEMON = CONFIG / "daemon"
HEAD_NODES = CONFIG / "head-nodes"
A = attempt_of("a")
BIG = json.dumps(  # A pod that takes all GPUs on the first node.
    {
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": "node-0000"}, "priorityClassName": "system-node-critical",
            "containers": [{"name": "big", "image": "any", "resources": {"limits": {"nvidia.com/gpu": "8"}}}],
        }
    },
    separators=(",", ":"),
)  # fmt: skip
UNSCHEDULED = json.dumps(  # A pod that meets the `restricted` standard, and stays pending.
    {
        "spec": {
            "schedulingGates": [{"name": "never"}],
            "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{
                "name": "ffd", "image": "any",
                "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
            }],
        }
    }
)  # fmt: skip

pytestmark = pytest.mark.server


@pytest.mark.ci_cases(4)
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(check: Check, plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            await check(world)

    asyncio.run(scenario())


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("namespace", ["", "ml-{tenant}"])
def test_workflow_runs_on_real_control_plane(
    namespace: str, plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace=namespace) as world:
            await run_workflow(world)

    if namespace:
        make_namespace(plane, "ml-default", tmp_path)
    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.timeout(600)
@pytest.mark.parametrize(
    "check", full_except({"select_and_align_devices"}, DRA_CHECKS), ids=lambda check: check.__name__
)
def test_dra(check: Callable[..., Any], plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with dra_world(tmp_path, plane, kubeconfig) as world:
            await check(world, plane)

    asyncio.run(scenario())


def make_namespace(plane: ControlPlane, name: str, directory: Path) -> None:
    """Set up a tenant namespace as an operator would, by applying a copy of the tenant manifests with a new name."""
    copy = shutil.copytree(CONFIG / "tenant", directory / name)
    settings = copy / "kustomization.yaml"
    settings.write_text(settings.read_text().replace("ml-research--llm", name))
    plane.kubectl("apply", "-k", str(copy))
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", name, "serviceaccount/default")


@pytest.mark.safety
def test_admission_policy_prevents_task_impersonation(plane: ControlPlane, tmp_path: Path) -> None:
    """The policy also applies to users who have full access to the pods in their team's namespace."""
    make_namespace(plane, "ml-ann", tmp_path)
    plane.kubectl("-n", "ml-ann", "create", "role", "ann", "--verb=*", "--resource=pods")
    plane.kubectl("-n", "ml-ann", "create", "rolebinding", "ann", "--role=ann", "--user=ann")
    plane.kubectl("-n", "ml-ann", "label", "namespace/ml-ann", "pod-security.kubernetes.io/enforce-")
    run = ("-n", "ml-ann", "--as=ann", "run", "--image=any")
    forged = (*run, "forged", "--labels=ffd/owner=ffd", "--dry-run=server")
    eventually(lambda: not plane.kubectl(*forged, check=False), what="the policy to take effect")
    plane.kubectl(*run, "plain")
    plane.kubectl("-n", "ml-ann", "--as=ann", "label", "pod/plain", "team=ann")
    for args in (
        (*run, "forged", "--labels=ffd/owner=ffd", "--annotations=ffd/replica=42/train/0/1/0"),
        ("-n", "ml-ann", "--as=ann", "label", "pod/plain", "ffd/owner=ffd"),
    ):
        with pytest.raises(
            AssertionError, match="only ffd may set or change the ffd/owner label and the ffd/replica annotation"
        ):
            plane.kubectl(*args)
    plane.kubectl("-n", "ml-ann", "delete", "pod/plain", "--force", "--grace-period=0")


def token_of(plane: ControlPlane, pod: dict[str, Any], audience: str) -> str:
    """Request a service account token that is bound to the pod, as the kubelet does."""
    metadata = pod["metadata"]
    bound = (f"--bound-object-name={metadata['name']}", f"--bound-object-uid={metadata['uid']}")
    args = ("create", "token", "default", f"--audience={audience}", "--bound-object-kind=Pod", *bound)
    return plane.kubectl("-n", metadata["namespace"], *args).strip()


@pytest.mark.safety
def test_pod_token_identifies_attempt(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, opened(world) as watched:
            await watched.launch(world.order(A, Wish(waits=True)))
            await watched.started(A)
            pod = await world.nodes.call("GET", f"/api/v1/namespaces/ffd/pods/{world.name(A)}")
            assert await optional.identify(watched.runtime, token_of(plane, pod, "ffd.task")) == A
            with pytest.raises(Refusal, match="the pod token is not valid: Audience doesn't match"):
                await optional.identify(watched.runtime, token_of(plane, pod, "ffd"))

    asyncio.run(scenario())


@pytest.mark.safety
def test_sdk_authenticates_with_pod_token(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The SDK runs locally, with the environment variables and token file that it would have in the pod."""
    (port,) = free_ports(1)
    address = f"grpc://127.0.0.1:{port}"
    pods: list[dict[str, Any]] = []

    def behave(pod: dict[str, Any]) -> Life:
        pods.append(pod)
        return Life(waits=True)

    def run_program() -> None:
        (pod,) = pods
        env = {var["name"]: var.get("value", "") for var in pod["spec"]["containers"][0]["env"]}
        assert "FFD_TOKEN" not in env
        (tmp_path / "token").write_text(token_of(plane, pod, "ffd.task"))
        env |= {"FFD_TOKEN_FILE": str(tmp_path / "token"), "FFD_SPOOL_DIR": str(tmp_path), "HOME": str(tmp_path)}
        env["FFD_ADDRESS"] = address
        program = "import ffd; ffd.set_output('loss', 0.5)"
        env |= {"PYTHONPATH": str(Path(__file__).parents[3]), "FFD_OUTPUT": str(tmp_path / "output")}
        subprocess.run([sys.executable, "-c", program], env=env, check=True, timeout=60)

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = behave
            daemon = RealDaemon(tmp_path / "d", "--config", config_of(world), "--listen", address)
            await daemon.start()
            async with daemon.client() as client:
                task = {"command": ["true"], "outputs": {"loss": "float"}}
                name = str((await client.submit(json.dumps({"tasks": {"one": task}}).encode())).workflow)
                async for page in client.watch(name, token="0.0"):
                    if any(event.kind == "AttemptRunning" for event in page.events):
                        break
                await asyncio.to_thread(run_program)
                await world.nodes.finish(pods[0]["metadata"]["name"])
                await until_succeeded(client, name)
                (item,) = await client.items(name, "one")
                assert item.outputs == {"loss": 0.5}
            await asyncio.to_thread(daemon.stop)

    asyncio.run(scenario())


@pytest.mark.full
def test_unusable_tenant_namespace_fails_launch(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """A missing namespace produces the same error as a namespace in which ffd has no permissions."""

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace="ml-{tenant}") as world, opened(world) as watched:
            for number, project in enumerate(("missing", "closed")):
                launch = world.order(attempt_of("abc"[number]), Wish())
                await watched.launch(msgspec.structs.replace(launch, project=project))
                await watched.until(lambda reports, count=number: len(reports) > count)
                report = watched.reports[-1]
                assert isinstance(report, LaunchFailed) and f"namespace ml-{project} does not exist" in report.message

    plane.kubectl("create", "namespace", "ml-closed")
    asyncio.run(scenario())


@pytest.mark.full
def test_api_server_accepts_pod_with_template_and_volumes(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    """A server-side dry run validates the pod fields that templates and volumes set."""
    rdma = PodTemplate(
        runtime_class="", service_account="default", labels={"a/b": "c"}, annotations={"a/b": "c d"},
        capabilities=("IPC_LOCK",), user_id=0, host_network=True, priority_class="system-node-critical",
    )  # fmt: skip
    settings = KubernetesSettings(image="any", sidecar_image="ffd", claims=("{tenant}.*",), templates={"rdma": rdma})
    volumes = (Volume("team.data", "/data", "c4/en", True), Volume("team.data", "/all"))
    placements = (Place("a"), Place("b"))
    launch = Launch(A, "w.1", "team", placements, argv=("true",), volumes=volumes, template="rdma")
    (tmp_path / "pod.json").write_text(json.dumps(pod_of(settings, launch, 0, {})))
    plane.kubectl("create", "namespace", "open")
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "open", "serviceaccount/default")
    plane.kubectl("-n", "open", "create", "--dry-run=server", "-f", str(tmp_path / "pod.json"))


@pytest.mark.full
@pytest.mark.parametrize(
    ("command", "kind", "message"),
    [
        ("delete -n ffd --wait=false pod/{pod}", "evicted", "the pod was deleted outside of ffd"),
        (
            "drain node-0000 --force --delete-emptydir-data --timeout=1s",
            "evicted",
            "the pod was evicted, for example by a node drain",
        ),
        ("delete --wait=false node/node-0000", "node-lost", "node node-0000 is no longer in the cluster"),
        (
            "run big --image=any --overrides={big}",
            "preempted",
            "Kubernetes preempted the pod for a higher-priority pod",
        ),
    ],
)
def test_external_disruptions_are_reported(
    command: str, kind: str, message: str, plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, opened(world) as watched:
            launch = world.order(A, Wish(waits=True))
            await watched.launch(msgspec.structs.replace(launch, resources=Resources(gpu_count=8)))
            await watched.started(A)
            args = [word.format(pod=world.name(A), big=BIG) for word in command.split()]
            await asyncio.to_thread(plane.kubectl, *args, check=False)
            (exited,) = await watched.exits(A)
            assert exited.kind == kind and exited.message.startswith(message)

    asyncio.run(scenario())


@pytest.mark.full
def test_ffd_cannot_uncordon_nodes_cordoned_by_kubectl(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """A task that needs the cordoned nodes is reported as having to wait, rather than as infeasible."""
    workflow_file = tmp_path / "train.yaml"
    workflow_file.write_text("tasks: {train: {command: [train], resources: {gpus: 8}}}\n")
    nodes = [f"node-{number:04}" for number in range(NODES_COUNT)]

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            daemon = RealDaemon(tmp_path / "d", "--config", config_of(world))
            await daemon.start()

            async def ffd(*arguments: str) -> str:
                command = (sys.executable, "-m", "ffd.cli.main", *arguments, "--address", daemon.address)
                result = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=True)
                return result.stdout

            assert "fits: yes, now" in await ffd("explain", str(workflow_file))
            await asyncio.to_thread(plane.kubectl, "cordon", *nodes)
            async with daemon.client() as client, asyncio.timeout(30):
                while any(page.state == "ready" for page in await client.nodes()):
                    await next_poll()
            assert "fits: yes, but there is currently not enough free capacity for train" in await ffd(
                "explain", str(workflow_file)
            )
            expected = "node-0000 still cordoned in Kubernetes (undo with `kubectl uncordon`)\n"
            assert await ffd("nodes", "uncordon", "node-0000") == expected
            await asyncio.to_thread(daemon.stop)

    asyncio.run(scenario())


@pytest.mark.full
def test_running_pods_are_tracked_after_switch_to_shared_namespace(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    make_namespace(plane, "ml-team--test", tmp_path)

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace="ml-{tenant}") as world:
            async with opened(world) as watched:
                (found,) = await launched_waiting(watched, world, A)
            with_settings(world, namespace="ffd")
            async with opened(world) as watched:
                assert await watched.runtime.list() == [found]
                await watched.runtime.stop(A, 1, 0, "cancelled")
                await watched.exits(A)
                await watched.runtime.forget([A])

    asyncio.run(scenario())


@pytest.mark.safety
def test_no_pod_starts_twice_when_daemon_is_killed(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            await kill_while_gangs_start(world)

    asyncio.run(scenario())


@pytest.mark.full
@pytest.mark.parametrize(("directory", "kind"), [(DAEMON, "deployment"), (HEAD_NODES, "statefulset")])
def test_api_server_accepts_daemon_manifests(directory: Path, kind: str, plane: ControlPlane, tmp_path: Path) -> None:
    """The server must accept both the manifests and a pod created from their pod template."""
    plane.kubectl("apply", "-k", str(directory))
    spec = json.loads(plane.kubectl("-n", "ffd", "get", f"{kind}/ffd-daemon", "-o", "json"))["spec"]
    pod = {"apiVersion": "v1", "kind": "Pod", **spec["template"]}
    pod["metadata"]["name"] = "ffd-daemon"
    selector = json.loads(plane.kubectl("-n", "ffd", "get", "service/ffd-daemon", "-o", "json"))["spec"]["selector"]
    assert selector == pod["metadata"]["labels"] | ({"ffd/leader": "ffd"} if directory == HEAD_NODES else {})
    for claim in spec.get("volumeClaimTemplates", ()):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    (tmp_path / "pod.json").write_text(json.dumps(pod))
    plane.kubectl("-n", "ffd", "create", "--dry-run=server", "-f", str(tmp_path / "pod.json"))


def write_local_config(plane: ControlPlane, directory: Path, local_dir: Path, https: int) -> str:
    """Copy the ffd.toml in `directory`, substituting local paths and ports, and return the path of the copy."""
    settings = (directory / "ffd.toml").read_text().replace("0.0.0.0:7444", f"127.0.0.1:{https}")
    for mounted, local_name in (("tls.crt", "apiserver.crt"), ("tls.key", "apiserver.key")):
        settings = settings.replace(f"/etc/ffd/{mounted}", str(plane.certificate.with_name(local_name)))
    path = local_dir / "ffd.toml"
    path.write_text(settings.replace("/etc/ffd", str(local_dir)).replace("/var/lib/ffd", str(local_dir)))
    (local_dir / "tokens.toml").touch(0o600)
    return str(path)


async def is_ready(plane: ControlPlane, https: int, path: str = "/readyz") -> bool:
    """Return whether the daemon passes a readiness probe."""
    tls = ssl.create_default_context(cafile=plane.certificate)
    async with aiohttp.ClientSession() as http, http.get(f"https://127.0.0.1:{https}{path}", ssl=tls) as response:
        return response.status == 200


@pytest.mark.full
def test_in_cluster_daemon_config_works(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))  # In a pod, the daemon would use its service account.
    grpcs, https = free_ports(2)
    config = write_local_config(plane, DAEMON, tmp_path, https)
    environments: list[dict[str, Any]] = []

    def behave(pod: dict[str, Any]) -> Life:
        environments.append({var["name"]: var for var in pod["spec"]["containers"][0]["env"]})
        return Life()

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = behave
            listen = ("--listen", f"grpcs://127.0.0.1:{grpcs}")
            daemon = RealDaemon(tmp_path / "d", "--config", config, *listen)
            await daemon.start()
            assert await is_ready(plane, https)
            async with daemon.client() as client:
                accepted = await client.submit(b'{"tasks": {"one": {"image": "any", "command": ["true"]}}}')
                await until_succeeded(client, str(accepted.workflow))
            await asyncio.to_thread(daemon.stop)

    asyncio.run(scenario())
    (env,) = environments
    assert env["FFD_ADDRESS"]["value"] == "grpcs://ffd-daemon.ffd.svc:7443"
    source = env["FFD_CA"]["valueFrom"]["configMapKeyRef"]
    sdk_map = json.loads(plane.kubectl("-n", "ffd", "get", "configmap", source["name"], "-o", "json"))
    assert sdk_map["data"][source["key"]] == plane.certificate.read_text()


@pytest.mark.full
@pytest.mark.postgres
def test_in_cluster_high_availability_config_works(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The Service selects only the leader. After a failover, the new leader has the existing logs and blobs."""
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))
    ports = free_ports(4)
    config = write_local_config(plane, HEAD_NODES, tmp_path, ports[0])
    (tmp_path / "dsn").write_text(new_database("cluster"))
    (tmp_path / "token.keys").write_text(32 * "k")
    for shared in ("logs", "blobs"):
        (tmp_path / shared).mkdir()

    def label(pod: str) -> None:
        plane.kubectl("-n", "ffd", "label", "pod", pod, "ffd/leader=ffd")

    async def until_selected(pod: str) -> None:
        query = ("-n", "ffd", "get", "pods", "-l", "ffd/leader=ffd", "-o", "name")
        with anyio.fail_after(60):
            while await asyncio.to_thread(plane.kubectl, *query) != f"pod/{pod}\n":
                await next_poll()

    def head(number: int) -> RealDaemon:
        grpcs, https = ports[2 + number], ports[number]
        listen = ("--listen", f"grpcs://127.0.0.1:{grpcs}", "--http", f"https://127.0.0.1:{https}")
        advertise = ("--advertise-to-clients", f"unix:{tmp_path}/{number}/s")
        return RealDaemon(tmp_path / str(number), "--config", config, *listen, *advertise)

    async def scenario() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = lambda pod: Life(log=("done",))
            leader, standby = head(0), head(1)
            for pod, start in (("head-0", leader.start), ("head-1", standby.stand_by)):
                plane.kubectl("-n", "ffd", "run", pod, "--image=any", f"--overrides={UNSCHEDULED}")
                monkeypatch.setenv("HOSTNAME", pod)
                await start()
            await until_selected("head-0")
            label("head-1")  # A former leader may do this just after a failover.
            await until_selected("head-0")
            assert [await is_ready(plane, port, "/readyz?standby=true") for port in ports[:2]] == [True, True]
            assert [await is_ready(plane, port) for port in ports[:2]] == [True, False]
            async with standby.client() as client:  # The standby redirects the client to the leader.
                accepted = await client.submit(b'{"tasks": {"one": {"image": "any", "command": ["true"]}}}')
                name = str(accepted.workflow)
                await until_succeeded(client, name)
                digest = await asyncio.to_thread(BlobClient(leader.address, "", "default").put, b"42")
                await asyncio.to_thread(leader.kill)
                assert (await client.read_log(name, "one")).data == b"done\n"
            assert await is_ready(plane, ports[1])
            assert await asyncio.to_thread(BlobClient(standby.address, "", "default").get, digest) == b"42"
            await until_selected("head-1")
            await asyncio.to_thread(standby.stop)

    asyncio.run(scenario())
