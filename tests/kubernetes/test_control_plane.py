"""The runtime `kubernetes` on a real API server, with the rights of config/kubernetes and no others."""

from __future__ import annotations

import asyncio
import json
import shutil
import ssl
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import aiohttp
import anyio.lowlevel
import msgspec
import pytest
from control_plane import ControlPlane, NotInstalled, free_ports
from fake_nodes import Life
from harness import RealDaemon
from kubernetes_world import NODES_COUNT, KubernetesWorld, real_world, with_settings
from test_kubernetes_daemon import config_of, run_document, run_kills, until_succeeded

from ffd.core.effects import Launch
from ffd.core.model import Place
from ffd.core.reports import LaunchFailed
from ffd.core.spec import Resources, Volume
from ffd.errors import Refusal
from ffd.plugins import optional
from ffd.plugins.runtime.kubernetes.pod_spec import pod_of
from ffd.plugins.runtime.kubernetes.settings import KubernetesSettings, PodTemplate
from ffd.testing.conformance.runtime import CHECKS, Check, Wish, attempt_of, launched_waiting, opened
from ffd.testing.postgres import NO_POSTGRES, new_database, programs

CONFIG = Path(__file__).parents[2] / "config" / "kubernetes"
DAEMON = CONFIG / "daemon"
HEAD_NODES = CONFIG / "head-nodes"
A = attempt_of("a")
BIG = json.dumps(  # takes all of the first node
    {
        "spec": {
            "nodeSelector": {"kubernetes.io/hostname": "node-0000"}, "priorityClassName": "system-node-critical",
            "containers": [{"name": "big", "image": "any", "resources": {"limits": {"nvidia.com/gpu": "8"}}}],
        }
    },
    separators=(",", ":"),
)  # fmt: skip


@pytest.fixture(scope="session")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    """With what the how-to has an operator apply."""
    try:
        started = ControlPlane(tmp_path_factory.mktemp("plane"))
    except NotInstalled as why:
        pytest.skip(str(why))
    with started:
        started.kubectl("apply", "-k", str(CONFIG))
        started.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        yield started


@pytest.fixture(scope="session")
def kubeconfig(plane: ControlPlane, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return plane.access_of_daemon(tmp_path_factory.mktemp("daemon") / "kubeconfig")


@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(check: Check, plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            await check(world)

    asyncio.run(whole())


@pytest.mark.parametrize("namespace", ["", "ml-{tenant}"])
def test_a_document_runs(namespace: str, plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace=namespace) as world:
            await run_document(world)

    if namespace:
        make_namespace(plane, "ml-default", tmp_path)
    asyncio.run(whole())


def make_namespace(plane: ControlPlane, name: str, folder: Path) -> None:
    """As an operator does for a tenant: a copy of the folder, with another name."""
    copy = shutil.copytree(CONFIG / "tenant", folder / name)
    settings = copy / "kustomization.yaml"
    settings.write_text(settings.read_text().replace("ml-research--llm", name))
    plane.kubectl("apply", "-k", str(copy))
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", name, "serviceaccount/default")


def test_nobody_passes_for_the_task_of_somebody_else(plane: ControlPlane, tmp_path: Path) -> None:
    """Also who may do all in the namespace of its own team."""
    make_namespace(plane, "ml-ann", tmp_path)
    plane.kubectl("-n", "ml-ann", "create", "role", "ann", "--verb=*", "--resource=pods")
    plane.kubectl("-n", "ml-ann", "create", "rolebinding", "ann", "--role=ann", "--user=ann")
    plane.kubectl("-n", "ml-ann", "label", "namespace/ml-ann", "pod-security.kubernetes.io/enforce-")
    run = ("-n", "ml-ann", "--as=ann", "run", "--image=any")
    while plane.kubectl(*run, "forged", "--labels=ffd/owner=ffd", "--dry-run=server", is_sure=False):
        """A policy takes a moment."""
    plane.kubectl(*run, "plain")
    plane.kubectl("-n", "ml-ann", "--as=ann", "label", "pod/plain", "team=ann")
    for words in (
        (*run, "forged", "--labels=ffd/owner=ffd", "--annotations=ffd/replica=42/train/0/1/0"),
        ("-n", "ml-ann", "--as=ann", "label", "pod/plain", "ffd/owner=ffd"),
    ):
        with pytest.raises(AssertionError, match="the label ffd/owner and the annotation ffd/replica are ffd's own"):
            plane.kubectl(*words)
    plane.kubectl("-n", "ml-ann", "delete", "pod/plain", "--force", "--grace-period=0")


def token_of(plane: ControlPlane, pod: dict[str, Any], audience: str) -> str:
    """As the kubelet asks for it."""
    about = pod["metadata"]
    bound = (f"--bound-object-name={about['name']}", f"--bound-object-uid={about['uid']}")
    words = ("create", "token", "default", f"--audience={audience}", "--bound-object-kind=Pod", *bound)
    return plane.kubectl("-n", about["namespace"], *words).strip()


def test_a_pod_is_known_by_its_token(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, opened(world) as watched:
            await watched.launch(world.order(A, Wish(waits=True)))
            await watched.started(A)
            pod = await world.nodes.call("GET", f"/api/v1/namespaces/ffd/pods/{world.name(A)}")
            assert await optional.identify(watched.runtime, token_of(plane, pod, "ffd.task")) == A
            with pytest.raises(Refusal, match="the token of the pod is not valid: Audience doesn't match"):
                await optional.identify(watched.runtime, token_of(plane, pod, "ffd"))

    asyncio.run(whole())


def test_a_program_calls_ffd_with_the_token_of_its_pod(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """The SDK as in a container: with the variables of the pod, and its file."""
    (port,) = free_ports(1)
    here = f"grpc://127.0.0.1:{port}"
    pods: list[dict[str, Any]] = []

    def behave(pod: dict[str, Any]) -> Life:
        pods.append(pod)
        return Life(waits=True)

    def run_program() -> None:
        (pod,) = pods
        env = {one["name"]: one.get("value", "") for one in pod["spec"]["containers"][0]["env"]}
        assert "FFD_TOKEN" not in env
        (tmp_path / "token").write_text(token_of(plane, pod, "ffd.task"))
        env |= {"FFD_TOKEN_FILE": str(tmp_path / "token"), "FFD_SPOOL_DIR": str(tmp_path), "HOME": str(tmp_path)}
        program = "import ffd; ffd.set_output('loss', 0.5)"
        env |= {"PYTHONPATH": str(Path(__file__).parents[2]), "FFD_OUTPUT": str(tmp_path / "output")}
        subprocess.run([sys.executable, "-c", program], env=env, check=True, timeout=60)

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = behave
            config = Path(config_of(world))
            where = f'[daemon]\nadvertise_to_tasks = "{here}"'
            config.write_text(config.read_text().replace("[daemon]", where) + "pod_tokens = true\n")
            daemon = RealDaemon(tmp_path / "d", "--config", str(config), "--listen", here)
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

    asyncio.run(whole())


def test_what_ffd_may_not_do_in_a_namespace_is_told(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """One that is not there, and one that is there without rights, look alike."""

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace="ml-{tenant}") as world, opened(world) as watched:
            for number, project in enumerate(("nobody", "closed")):
                order = world.order(attempt_of("abc"[number]), Wish())
                await watched.launch(msgspec.structs.replace(order, project=project))
                await watched.until(lambda told, wanted=number: len(told) > wanted)
                told = watched.reports[-1]
                assert isinstance(told, LaunchFailed) and f"there is no namespace ml-{project} for" in told.message

    plane.kubectl("create", "namespace", "ml-closed")
    asyncio.run(whole())


def test_a_template_and_volumes_are_taken(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """All that they may set, as the API server checks it."""
    rdma = PodTemplate(
        runtime_class="", service_account="default", labels={"a/b": "c"}, annotations={"a/b": "c d"},
        capabilities=("IPC_LOCK",), user_id=0, host_network=True, priority_class="system-node-critical",
    )  # fmt: skip
    settings = KubernetesSettings(image="any", claims=("{tenant}.*",), templates={"rdma": rdma})
    volumes = (Volume("team.data", "/data", "c4/en", True), Volume("team.data", "/all"))
    places = (Place("a"), Place("b"))
    order = Launch(A, "w.1", "team", places, argv=("true",), volumes=volumes, template="rdma")
    (tmp_path / "pod.json").write_text(json.dumps(pod_of(settings, order, 0, {})))
    plane.kubectl("create", "namespace", "open")
    plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "open", "serviceaccount/default")
    plane.kubectl("-n", "open", "create", "--dry-run=server", "-f", str(tmp_path / "pod.json"))


@pytest.mark.parametrize(
    ("command", "kind", "message"),
    [
        ("delete -n ffd --wait=false pod/{pod}", "evicted", "somebody deleted its pod"),
        (
            "drain node-0000 --force --delete-emptydir-data --timeout=1s",
            "evicted",
            "it was evicted, as when a node is drained",
        ),
        ("delete --wait=false node/node-0000", "node-lost", "node-0000 is no longer in the cluster"),
        ("run big --image=any --overrides={big}", "preempted", "Kubernetes gave its room to a pod of higher priority"),
    ],
)
def test_what_others_do_is_told(
    command: str, kind: str, message: str, plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world, opened(world) as watched:
            order = world.order(A, Wish(waits=True))
            await watched.launch(msgspec.structs.replace(order, resources=Resources(gpu_count=8)))
            await watched.started(A)
            words = [word.format(pod=world.name(A), big=BIG) for word in command.split()]
            await asyncio.to_thread(plane.kubectl, *words, is_sure=False)
            (exited,) = await watched.exits(A)
            assert exited.kind == kind and exited.message.startswith(message)

    asyncio.run(whole())


def test_nodes_that_kubectl_closes_are_kubectls_to_open(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    """What needs them waits, and is not told that it never runs."""
    document = tmp_path / "train.yaml"
    document.write_text("tasks: {train: {command: [train], resources: {gpus: 8}}}\n")
    nodes = [f"node-{number:04}" for number in range(NODES_COUNT)]

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            daemon = RealDaemon(tmp_path / "d", "--config", config_of(world))
            await daemon.start()

            async def ffd(*arguments: str) -> str:
                command = (sys.executable, "-m", "ffd.cli.main", *arguments, "--address", daemon.address)
                done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True, check=True)
                return done.stdout

            assert "fits: yes, now" in await ffd("explain", str(document))
            await asyncio.to_thread(plane.kubectl, "cordon", *nodes)
            async with daemon.client() as client, asyncio.timeout(30):
                while any(page.state == "ready" for page in await client.nodes()):
                    await anyio.lowlevel.checkpoint()
            assert "fits: yes, but now there is no room for train" in await ffd("explain", str(document))
            still = "node-0000 still cordoned in Kubernetes (`kubectl uncordon` opens it)\n"
            assert await ffd("nodes", "uncordon", "node-0000") == still
            await asyncio.to_thread(daemon.stop)

    asyncio.run(whole())


def test_what_runs_is_followed_into_one_namespace_for_all(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path
) -> None:
    make_namespace(plane, "ml-team--test", tmp_path)

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig, namespace="ml-{tenant}") as world:
            async with opened(world) as watched:
                (found,) = await launched_waiting(watched, world, A)
            with_settings(world, namespace="ffd")
            async with opened(world) as watched:
                assert await watched.runtime.list() == [found]
                await watched.runtime.stop(A, 1, 0, "cancelled")
                await watched.exits(A)
                await watched.runtime.forget([A])

    asyncio.run(whole())


async def kill_while_gangs_start(world: KubernetesWorld) -> None:
    """As soon as the first pod of one runs: others may still be gated."""

    def on_first_pod(kill: Callable[[], None]) -> None:
        def behave(pod: dict[str, Any]) -> Life:
            kill()
            world.nodes.behave = lambda pod: Life()
            return Life()

        world.nodes.behave = behave

    await run_kills(world, on_first_pod)


def test_nothing_starts_twice_when_the_daemon_is_killed(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            await kill_while_gangs_start(world)

    asyncio.run(whole())


@pytest.mark.parametrize(("folder", "kind"), [(DAEMON, "deployment"), (HEAD_NODES, "statefulset")])
def test_the_cluster_lets_the_daemon_in(folder: Path, kind: str, plane: ControlPlane, tmp_path: Path) -> None:
    """All of the folder, and the pod that follows from it."""
    plane.kubectl("apply", "-k", str(folder))
    spec = json.loads(plane.kubectl("-n", "ffd", "get", f"{kind}/ffd-daemon", "-o", "json"))["spec"]
    pod = {"apiVersion": "v1", "kind": "Pod", **spec["template"]}
    pod["metadata"]["name"] = "ffd-daemon"
    for claim in spec.get("volumeClaimTemplates", ()):
        name = claim["metadata"]["name"]
        pod["spec"]["volumes"].append({"name": name, "persistentVolumeClaim": {"claimName": name}})
    (tmp_path / "pod.json").write_text(json.dumps(pod))
    plane.kubectl("-n", "ffd", "create", "--dry-run=server", "-f", str(tmp_path / "pod.json"))


def settings_here(plane: ControlPlane, folder: Path, here: Path, https: int) -> str:
    """The path of a folder's settings, as they are but for the folders and ports of this machine."""
    settings = (folder / "ffd.toml").read_text().replace("0.0.0.0:7444", f"127.0.0.1:{https}")
    for mounted, own in (("tls.crt", "apiserver.crt"), ("tls.key", "apiserver.key")):
        settings = settings.replace(f"/etc/ffd/{mounted}", str(plane.certificate.with_name(own)))
    path = here / "ffd.toml"
    path.write_text(settings.replace("/etc/ffd", str(here)).replace("/var/lib/ffd", str(here)))
    (here / "tokens.toml").touch(0o600)
    return str(path)


async def is_ready(plane: ControlPlane, https: int) -> bool:
    """What the cluster asks before it lets a service lead there."""
    tls = ssl.create_default_context(cafile=plane.certificate)
    async with aiohttp.ClientSession() as http, http.get(f"https://127.0.0.1:{https}/readyz", ssl=tls) as answer:
        return answer.status == 200


def test_the_settings_for_a_daemon_in_the_cluster_work(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))  # in a pod its service account is found
    grpcs, https = free_ports(2)
    config = settings_here(plane, DAEMON, tmp_path, https)
    seen: list[dict[str, str]] = []

    def behave(pod: dict[str, Any]) -> Life:
        seen.append({one["name"]: one.get("value", "") for one in pod["spec"]["containers"][0]["env"]})
        return Life()

    async def whole() -> None:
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

    asyncio.run(whole())
    (env,) = seen
    assert (env["FFD_ADDRESS"], env["FFD_CA"]) == ("grpcs://ffd-daemon.ffd.svc:7443", plane.certificate.read_text())


@pytest.mark.skipif(programs() is None, reason=NO_POSTGRES)
def test_the_settings_for_two_head_nodes_in_the_cluster_work(
    plane: ControlPlane, kubeconfig: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only the leader is ready; the other one takes over, with all logs."""
    monkeypatch.setenv("KUBECONFIG", str(kubeconfig))
    ports = free_ports(4)
    config = settings_here(plane, HEAD_NODES, tmp_path, ports[0])
    (tmp_path / "dsn").write_text(new_database("cluster"))
    (tmp_path / "token.keys").write_text(32 * "k")
    (tmp_path / "logs").mkdir()

    def head(number: int) -> RealDaemon:
        grpcs, https = ports[2 + number], ports[number]
        own = ("--listen", f"grpcs://127.0.0.1:{grpcs}", "--http", f"https://127.0.0.1:{https}")
        told = ("--advertise-to-clients", f"unix:{tmp_path}/{number}/s")
        return RealDaemon(tmp_path / str(number), "--config", config, *own, *told)

    async def whole() -> None:
        async with real_world(tmp_path, plane, kubeconfig) as world:
            world.nodes.behave = lambda pod: Life(log=("done",))
            leader, standby = head(0), head(1)
            await leader.start()
            await standby.stand_by()
            assert [await is_ready(plane, port) for port in ports[:2]] == [True, False]
            async with standby.client() as client:  # which sends it on
                accepted = await client.submit(b'{"tasks": {"one": {"image": "any", "command": ["true"]}}}')
                name = str(accepted.workflow)
                await until_succeeded(client, name)
                await asyncio.to_thread(leader.kill)
                assert (await client.read_log(name, "one")).data == b"done\n"
            assert await is_ready(plane, ports[1])
            await asyncio.to_thread(standby.stop)

    asyncio.run(whole())
