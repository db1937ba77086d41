"""Simulated nodes whose pods follow a behavior that the test specifies.

Like kubelets, the nodes report pod status to an API server (fake or real) and serve pod logs.

    async with FakeNodes(server, behave) as nodes:
        await nodes.add(16)
        await nodes.lose("node-0003")
"""

import asyncio
import contextlib
import json
import ssl
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
from aiohttp import web

from ffd.plugins.ports import TASK_AUDIENCE
from ffd.runner.sidecar import remainder

Json = dict[str, Any]
STRATEGIC, MERGE = "application/strategic-merge-patch+json", "application/merge-patch+json"
TERM, KILL = 143, 137
INFO = (
    "machineID", "systemUUID", "bootID", "kernelVersion", "osImage", "kubeProxyVersion", "containerRuntimeVersion",
    "kubeletVersion", "operatingSystem", "architecture",
)  # fmt: skip


class Life(msgspec.Struct, frozen=True):
    """The scripted lifecycle of a simulated pod.

    Attributes:
        waits: Whether the pod keeps running until the test ends it.
        fault: The reason why the container never starts (e.g. StartError or ErrImagePull) or is killed (OOMKilled).
        output: The text that the pod writes to $FFD_OUTPUT.
        is_unkillable: Whether the pod outlives its deletion until the test ends it.
        start_delay_s: How long the node needs to start the container.
    """

    exit_code: int = 0
    waits: bool = False
    ignores_term: bool = False
    fault: str = ""
    output: str = ""
    log: tuple[str, ...] = ()
    is_unkillable: bool = False
    start_delay_s: float = 0


class Pod(msgspec.Struct, eq=False):
    """A running or finished pod. The `end` future resolves to its exit code.

    Its sidecar reaches no daemon, and so prints the whole log at its end, unless the test sets `sidecar_log`.
    """

    path: str
    uid: str
    life: Life
    end: asyncio.Future[int]
    lines: list[tuple[str, str]] = []
    has_log: bool = True
    sidecar_log: bytes | None = None
    task: asyncio.Task[None] | None = None
    kill_timer: asyncio.TimerHandle | None = None
    sidecars: asyncio.Task[None] | None = None
    is_deleted: asyncio.Event = msgspec.field(default_factory=asyncio.Event)


def now() -> str:
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%S.%f000Z")


def now_in_seconds() -> str:
    return f"{now()[:19]}Z"


class FakeNodes:
    """A set of simulated nodes.

    `started` counts how many times each pod has started. With a real API server, pass the server's `certificate`. Its
    private key must have the same path with the suffix `.key`.
    """

    def __init__(
        self, server: str, behave: Callable[[Json], Life], token: str = "", certificate: Path | None = None
    ) -> None:
        self.started: dict[str, int] = {}
        self.behave = behave
        self._certificate = certificate
        self._pods: dict[str, Pod] = {}  # Keyed by API path.
        self._lost: set[str] = set()
        tls = ssl.create_default_context(cafile=certificate) if certificate else True
        self._http = aiohttp.ClientSession(
            server, headers={"Authorization": f"Bearer {token}"}, connector=aiohttp.TCPConnector(ssl=tls, limit=64)
        )

    async def __aenter__(self) -> FakeNodes:
        self._port = await self._serve_logs() if self._certificate else 0
        self._watching = asyncio.create_task(self._watch())
        return self

    async def __aexit__(self, *_: object) -> None:
        tasks = [self._watching, *[task for pod in self._pods.values() for task in (pod.task, pod.sidecars) if task]]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._certificate:
            await self._runner.cleanup()
        await self._http.close()

    async def call(self, method: str, path: str, body: Any = None, kind: str = "application/json") -> Json:
        """Send a request to the API server. HTTP 404 and 409 do not count as errors."""
        data = None if body is None else json.dumps(body)
        async with self._http.request(method, path, data=data, headers={"Content-Type": kind}) as response:
            assert response.status < 400 or response.status in (404, 409), f"{method} {path}: {await response.text()}"
            found: Json = await response.json()
            return found

    # --------------------------------------------------------------------------------------------------------- nodes

    async def add(self, count: int, first: int = 0, gpus: int = 8, **labels: str) -> None:
        """Add ready nodes named `node-0000`, `node-0001` and so on, eight per rack."""
        for number in range(first, first + count):
            name, capacity = (
                f"node-{number:04d}",
                {"cpu": "96", "memory": "1073741824Ki", "pods": "110", "nvidia.com/gpu": str(gpus)},
            )
            default_labels = {
                "kubernetes.io/hostname": name, "topology.kubernetes.io/rack": f"rack-{number // 8:03d}",
                "nvidia.com/gpu.product": "NVIDIA-H100-80GB-HBM3", "nvidia.com/gpu.memory": "81559",
            }  # fmt: skip
            status = {
                "capacity": capacity, "allocatable": capacity, "conditions": [_ready("True")],
                "addresses": [{"type": "Hostname", "address": "localhost"}], "nodeInfo": dict.fromkeys(INFO, ""),
                "daemonEndpoints": {"kubeletEndpoint": {"Port": self._port}},
            }  # fmt: skip
            node = {"metadata": {"name": name, "labels": {**default_labels, **labels}}, "spec": {}, "status": status}
            await self.call("POST", "/api/v1/nodes", node)
            # A real API server taints every new node, so remove the taint with a second request.
            await self.call("PATCH", f"/api/v1/nodes/{name}", {"spec": {"taints": None}}, MERGE)

    async def lose(self, name: str) -> None:
        """Make a node unresponsive, so that it ignores further changes to its pods."""
        self._lost.add(name)
        await self.call(
            "PATCH", f"/api/v1/nodes/{name}/status", {"status": {"conditions": [_ready("Unknown")]}}, STRATEGIC
        )

    async def reconnect(self, name: str) -> None:
        """Let a lost node report that it is ready, and catch up with the changes to its pods."""
        self._lost.discard(name)
        await self.set_status(name, conditions=[_ready("True")])
        for pod in (await self.call("GET", f"/api/v1/pods?fieldSelector=spec.nodeName={name}"))["items"]:
            self._on_pod_event(pod, "MODIFIED")

    async def offer_gpus(self, name: str, count: int) -> None:
        """Set how many of a node's GPUs its device plugin reports as healthy."""
        await self.set_status(name, allocatable={"nvidia.com/gpu": str(count)})

    async def set_status(self, name: str, **status: Any) -> None:
        await self.call("PATCH", f"/api/v1/nodes/{name}/status", {"status": status}, STRATEGIC)

    async def clear(self) -> None:
        """Delete all nodes and pods, including pods with finalizers."""
        for pod in (await self.call("GET", "/api/v1/pods"))["items"]:
            path = f"/api/v1/namespaces/{pod['metadata']['namespace']}/pods/{pod['metadata']['name']}"
            await self.call("DELETE", path, {"gracePeriodSeconds": 0})
            await self.call("PATCH", path, {"metadata": {"finalizers": None}}, MERGE)
        await self.call("DELETE", "/api/v1/nodes")

    # ---------------------------------------------------------------------------------------------------------- pods

    def pod(self, name: str) -> Pod:
        return next(pod for path, pod in self._pods.items() if path.endswith(f"/{name}"))

    async def token_of(self, manifest: Json) -> str:
        """Request the token that a kubelet would write to the pod's $FFD_TOKEN_FILE."""
        meta = manifest["metadata"]
        pod = {"apiVersion": "v1", "kind": "Pod", "name": meta["name"], "uid": meta["uid"]}
        path = f"/api/v1/namespaces/{meta['namespace']}/serviceaccounts/default/token"
        granted = await self.call("POST", path, {"spec": {"audiences": [TASK_AUDIENCE], "boundObjectRef": pod}})
        token: str = granted["status"]["token"]
        return token

    def running(self) -> set[str]:
        """Return the names of the pods that have not exited."""
        return {path.rpartition("/")[2] for path, pod in self._pods.items() if not pod.end.done()}

    async def finish(self, name: str) -> None:
        """Let a waiting pod exit, and return once the API server has its final status."""
        pod = self.pod(name)
        pod.end.set_result(pod.life.exit_code)
        assert pod.task is not None
        await pod.task

    async def write(self, name: str, *lines: str) -> None:
        """Append lines to a running pod's log."""
        pod = self.pod(name)
        pod.lines = [*pod.lines, *[(now(), line) for line in lines]]

    def lose_log(self, name: str) -> None:
        """Discard a pod's log, as the kubelet does soon after the pod is deleted."""
        self.pod(name).has_log = False

    async def _watch(self) -> None:
        url = "/api/v1/pods?fieldSelector=spec.nodeName!="
        while True:
            listing = await self.call("GET", url)
            for pod in listing["items"]:
                self._on_pod_event(pod, "ADDED")
            version = listing["metadata"]["resourceVersion"]
            with contextlib.suppress(aiohttp.ClientError, TimeoutError, json.JSONDecodeError, KeyError):
                async with self._http.get(f"{url}&watch=1&resourceVersion={version}") as stream:
                    rest = b""
                    async for chunk in stream.content.iter_any():
                        *lines, rest = (rest + chunk).split(b"\n")
                        for event in map(json.loads, lines):
                            self._on_pod_event(event["object"], event["type"])

    def _on_pod_event(self, manifest: Json, kind: str) -> None:
        metadata, node = manifest["metadata"], manifest["spec"]["nodeName"]
        path = f"/api/v1/namespaces/{metadata['namespace']}/pods/{metadata['name']}"
        if node in self._lost or not node.startswith("node-"):
            return
        pod = self._pods.get(path)
        if kind == "DELETED":
            if pod is not None and not pod.end.done():
                pod.end.set_result(KILL)
            if pod is not None and pod.sidecars is not None:
                pod.sidecars.cancel()
            self._pods.pop(path, None)
            return
        if pod is None:
            pod = Pod(path, metadata["uid"], self.behave(manifest), asyncio.get_running_loop().create_future())
            self._pods[path] = pod
            pod.task = asyncio.create_task(self._run_pod(pod, manifest))
        if metadata.get("deletionTimestamp"):
            pod.is_deleted.set()
        if metadata.get("deletionTimestamp") and not pod.end.done():
            self._terminate(pod, metadata["deletionGracePeriodSeconds"])

    def _terminate(self, pod: Pod, grace_s: int) -> None:
        """Simulate SIGTERM, followed by SIGKILL after the grace period. The earliest deadline applies."""
        if pod.life.is_unkillable:
            return
        if not pod.life.ignores_term:
            pod.end.set_result(TERM)
            return
        loop = asyncio.get_running_loop()
        if pod.kill_timer is None or pod.kill_timer.when() > loop.time() + grace_s:
            if pod.kill_timer is not None:
                pod.kill_timer.cancel()
            pod.kill_timer = loop.call_later(grace_s, pod.end.set_result, KILL)

    async def _run_pod(self, pod: Pod, manifest: Json) -> None:
        if pod.life.start_delay_s:
            await asyncio.sleep(pod.life.start_delay_s)
        life, started_at = pod.life, now_in_seconds()
        if life.fault and life.fault not in ("StartError", "OOMKilled"):
            await self._report_status(
                pod, manifest, "Pending", {"waiting": {"reason": life.fault, "message": "details"}}
            )
            await pod.end
            await self._report_status(
                pod, manifest, "Failed", {"terminated": {"exitCode": KILL, "reason": "ContainerStatusUnknown"}}
            )
            return
        if life.fault == "StartError":
            terminated = {
                "exitCode": 128,
                "reason": life.fault,
                "message": "no such file",
                "startedAt": "1970-01-01T00:00:00Z",
            }
            await self._report_status(
                pod, manifest, "Failed", {"terminated": {**terminated, "finishedAt": now_in_seconds()}}
            )
            return
        name = manifest["metadata"]["name"]
        self.started[name] = self.started.get(name, 0) + 1
        await self.write(name, *life.log)
        await self._report_status(pod, manifest, "Running", {"running": {"startedAt": started_at}})
        code = await pod.end if life.waits else life.exit_code
        if not pod.end.done():
            pod.end.set_result(code)
        reason = life.fault or ("Error" if code else "Completed")
        terminated = {
            "exitCode": code,
            "reason": reason,
            "message": life.output,
            "startedAt": started_at,
            "finishedAt": now_in_seconds(),
        }
        phase, state = "Failed" if code else "Succeeded", {"terminated": terminated}
        if len(manifest["spec"]["containers"]) == 1:
            await self._report_status(pod, manifest, phase, state)
            return
        await self._report_status(pod, manifest, "Running", state)
        pod.sidecars = asyncio.create_task(self._run_sidecars(pod, manifest, phase, state))

    async def _run_sidecars(self, pod: Pod, manifest: Json, final_phase: str, state: Json) -> None:
        """Keep the pod's other containers running until the pod is deleted."""
        await pod.is_deleted.wait()
        await self._report_status(pod, manifest, final_phase, state)

    async def extra_status(self, pod: Pod, manifest: Json, phase: str) -> Json:
        """Return more fields for the status that a pod is about to report. A subclass can override this."""
        return {}

    async def _report_status(self, pod: Pod, manifest: Json, phase: str, state: Json) -> None:
        """Report a pod's status. The patch includes the UID so that it cannot affect a later pod with the same name."""
        sidecar_state = {"terminated": {"exitCode": 0}} if phase in ("Succeeded", "Failed") else {"running": {}}
        statuses = [
            {
                "name": container["name"], "image": container["image"], "imageID": "", "ready": phase == "Running",
                "restartCount": 0, "state": sidecar_state if index else state,
            }
            for index, container in enumerate(manifest["spec"]["containers"])
        ]  # fmt: skip
        status = {"phase": phase, "containerStatuses": statuses, **await self.extra_status(pod, manifest, phase)}
        await self.call("PATCH", f"{pod.path}/status", {"metadata": {"uid": pod.uid}, "status": status}, STRATEGIC)
        if phase in ("Succeeded", "Failed"):
            found = await self.call("GET", pod.path)
            if found.get("metadata", {}).get("deletionTimestamp"):
                await self.call("DELETE", pod.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": pod.uid}})

    # ---------------------------------------------------------------------------------------------------------- logs

    async def read_log(self, path: str, request: web.Request) -> web.StreamResponse:
        """Serve the log of a pod's sidecar, or the last `tailLines` of its task with timestamps."""
        pod = self._pods.get(path)
        if pod is None:
            return web.Response(status=404, text="no such pod")
        if not pod.has_log:
            return web.Response(text="unable to retrieve container logs for containerd://1")
        if request.match_info.get("container", request.query.get("container")) == "ffd-sidecar":
            return web.Response(body=_remainder(pod.lines) if pod.sidecar_log is None else pod.sidecar_log)
        lines = pod.lines[-int(request.query["tailLines"]) :]
        return web.Response(text="".join(f"{at} {line}\n" for at, line in lines))

    async def _serve_logs(self) -> int:
        """Start the kubelet endpoint from which the API server fetches logs, and return its port."""

        async def log(request: web.Request) -> web.StreamResponse:
            return await self.read_log("/api/v1/namespaces/{ns}/pods/{pod}".format(**request.match_info), request)

        assert self._certificate is not None
        app = web.Application()
        app.router.add_get("/containerLogs/{ns}/{pod}/{container}", log)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await self._runner.setup()
        tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
        tls.load_cert_chain(self._certificate, self._certificate.with_suffix(".key"))
        await web.TCPSite(self._runner, "127.0.0.1", 0, ssl_context=tls).start()
        port: int = self._runner.addresses[0][1]
        return port


def _remainder(lines: list[tuple[str, str]]) -> bytes:
    data = "".join(f"{line}\n" for _, line in lines).encode()
    offsets = (*range(0, len(data), remainder.PIECE_BYTES), len(data))
    return b"".join(remainder.format_line(at, data[at : at + remainder.PIECE_BYTES]) for at in offsets)


def _ready(status: str) -> Json:
    at = now_in_seconds()
    return {"type": "Ready", "status": status, "reason": "Fake", "lastHeartbeatTime": at, "lastTransitionTime": at}
