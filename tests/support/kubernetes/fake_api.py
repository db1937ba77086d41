"""A fake Kubernetes API server with fault injection, listening on the loopback interface.

The server supports lists, watches, merge patches, graceful deletion and finalizers. It binds each pod to the node in
the pod's node affinity, and `fake_nodes` then simulates the pod.

    async with FakeApi(directory) as api:
        api.on_request("POST", "/pods", drop_response)  # Affects the next matching request.
        api.end_watches("half a line")                  # Affects the currently open watches.

The fake implements only part of the API, so `test_control_plane` runs the same checks against a real server.
"""

import asyncio
import bisect
import contextlib
import json
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from functools import lru_cache
from pathlib import Path
from typing import Any

import yaml
from aiohttp import web

from support.kubernetes import fake_issuer
from support.kubernetes.protobuf_bodies import decode_config_map

Json = dict[str, Any]
Fault = Callable[[web.Request], Awaitable[web.StreamResponse | None]]  # Returns None to respond normally.
DEFAULT_GRACE_S = 30
CONFIG = Path(__file__).parents[3] / "config" / "kubernetes"
TOKEN = "ffd"  # Only requests with this token are subject to RBAC rules.


MERGE_KEYS = {"conditions": "type", "schedulingGates": "name"}  # Merge keys for list elements.


def merged(old: Any, change: Any, is_strategic: bool = False) -> Any:
    """Apply a merge patch. A strategic merge patch can also change or delete individual list elements."""
    if not isinstance(old, dict) or not isinstance(change, dict):
        return change
    patched = dict(old)
    for key, value in change.items():
        if value is None:
            patched.pop(key, None)
        elif key.startswith("$deleteFromPrimitiveList/"):
            name = key.partition("/")[2]
            patched[name] = [element for element in old.get(name, []) if element not in value]
        elif is_strategic and key in MERGE_KEYS:
            merge_key = MERGE_KEYS[key]
            kept = [
                element
                for element in old.get(key, [])
                if element[merge_key] not in {element[merge_key] for element in value}
            ]
            patched[key] = kept + [element for element in value if element.get("$patch") != "delete"]
        else:
            patched[key] = merged(old.get(key), value, is_strategic)
    return patched


def selects(query: dict[str, str], item: Json) -> bool:
    labels = item["metadata"].get("labels", {})
    fields = {"spec.nodeName": item.get("spec", {}).get("nodeName", "")}
    fields["status.phase"] = item.get("status", {}).get("phase", "")
    fields |= {name: item.get(name, "") for name in ("type", "reason")}
    fields["involvedObject.kind"] = item.get("involvedObject", {}).get("kind", "")
    for selector, values in ((query.get("labelSelector", ""), labels), (query.get("fieldSelector", ""), fields)):
        for term in filter(None, selector.split(",")):
            name, _, expected = term.partition("!=" if "!=" in term else "=")
            if (values.get(name, None if values is labels else "") == expected) == ("!=" in term):
                return False
    return True


@lru_cache
def rbac_rules() -> list[tuple[bool, Json]]:
    """Return the RBAC rules in config/kubernetes and all its components, as (is cluster-wide, rule) pairs."""
    files = [yaml.safe_load_all(path.read_text()) for path in CONFIG.glob("**/rights.yaml")]
    roles = [manifest for file in files for manifest in file if manifest["kind"] in ("Role", "ClusterRole")]
    return [(role["kind"] == "ClusterRole", rule) for role in roles for rule in role["rules"]]


def has_permission(verb: str, group: str, resource: str, is_in_namespace: bool) -> bool:
    return any(
        group in rule["apiGroups"] and resource in rule["resources"] and verb in rule["verbs"]
        for is_cluster_wide, rule in rbac_rules()
        if is_in_namespace or is_cluster_wide
    )


def is_allowed(request: web.Request) -> bool:
    """Return whether ffd may make this request. API discovery and access reviews are always allowed."""
    _, root, *parts = request.path.split("/")
    group = parts.pop(0) if root == "apis" else ""
    if len(parts) < 2 or group == "authorization.k8s.io" or request.path in fake_issuer.DOCUMENTS:
        return True
    is_in_namespace = parts[1] == "namespaces"
    kind, *subpath = parts[3:] if is_in_namespace else parts[1:]
    read = "watch" if "watch" in request.query else "get" if subpath else "list"
    verb = {"GET": read, "POST": "create", "PATCH": "patch", "DELETE": "delete"}[request.method]
    return has_permission(verb, group, f"{kind}/{subpath[1]}" if len(subpath) > 1 else kind, is_in_namespace)


UNSCHEDULABLE = {
    "type": "PodScheduled", "status": "False", "reason": "Unschedulable",
    "message": "0/1 nodes are available: 1 Insufficient nvidia.com/gpu.",
}  # fmt: skip
COLLECTIONS = (
    "events",
    "persistentvolumes",
    "pods",
    "nodes",
    "workloads",
    "resourceflavors",
    "podgroups",
    "queues",
    "resourcequotas",
    "deviceclasses",
    "resourceclaims",
    "resourceslices",
)


class FakeApi:
    """An in-memory API server that stores objects by path, e.g. `/api/v1/namespaces/ffd/pods/x`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.objects: dict[str, Json] = {}
        self.calls: list[str] = []  # "POST /api/v1/..."
        self.read_log: Callable[[str, web.Request], Awaitable[web.StreamResponse]] | None = None
        self.is_full = False  # If true, no node has free capacity.
        self.quota = 1_000  # Maximum number of pods per namespace.
        self.denied_resources: set[str] = set()  # Access reviews deny access to these resources.
        self.denied_namespaces: set[str] = set()  # Access reviews deny access to these namespaces.
        self.groups: dict[str, list[str]] = {}  # Additional API groups and their versions.
        self.webhooks: list[Callable[[Json], None]] = []  # Called to mutate a pod before it is created.
        self.controllers: list[Callable[[str, Json], None]] = []  # Called with (path, object) on every change.
        self._version = 100
        self._events: list[tuple[int, str, str, Json, Json | None]] = []  # version, type, path, object, before
        self._oldest = 0  # Oldest resource version from which a watch can start.
        self._changed = asyncio.Condition()
        self._faults: list[tuple[str, str, Fault]] = []
        self._watch_end_mode = ""  # The argument of the latest `end_watches` call.
        self._watch_generation = 0

    async def __aenter__(self) -> FakeApi:
        app = web.Application(client_max_size=4 << 20)
        app.router.add_route("*", "/{path:.*}", self._dispatch)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1)
        await self._runner.setup()
        self._listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(self._runner, self._listener).start()
        self.server = f"http://127.0.0.1:{self._runner.addresses[0][1]}"
        self.kubeconfig = self.directory / "kubeconfig"
        self.kubeconfig.write_text(
            json.dumps(
                {
                    "apiVersion": "v1", "kind": "Config", "current-context": "fake",
                    "clusters": [{"name": "fake", "cluster": {"server": self.server}}],
                    "users": [{"name": "fake", "user": {"token": TOKEN}}],
                    "contexts": [{"name": "fake", "context": {"cluster": "fake", "user": "fake", "namespace": "ffd"}}],
                }
            )
        )  # fmt: skip
        return self

    async def __aexit__(self, *_: object) -> None:
        self.end_watches("end")
        # asyncio leaks a connection that it accepted in the loop iteration before its server closed.
        asyncio.get_running_loop().remove_reader(self._listener)
        await asyncio.sleep(0)
        await self._runner.cleanup()

    # -------------------------------------------------------------------------------------------------- fault injection

    def on_request(self, method: str, part: str, fault: Fault) -> None:
        """Inject `fault` into the next request that uses `method` and has `part` in its path or query."""
        self._faults.append((method, part, fault))

    def end_watches(self, how: str) -> None:
        """Close all open watches.

        `how` is "end" to close them cleanly, "half a line" to disconnect in the middle of an event, or "expired" to
        send an ERROR event with code 410.
        """
        self._watch_end_mode, self._watch_generation = how, self._watch_generation + 1
        self._wake()

    def forget_history(self) -> None:
        """Discard past events, so that watches from an older resource version fail as expired."""
        self._oldest = self._version
        self._events.clear()

    def pods(self) -> Iterator[Json]:
        return (item for path, item in list(self.objects.items()) if "/pods/" in path)

    async def until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition` is true, checking it whenever an object changes."""
        async with self._changed:
            await self._changed.wait_for(condition)

    def _wake(self) -> None:
        async def wake() -> None:
            async with self._changed:
                self._changed.notify_all()

        self._waking = asyncio.get_running_loop().create_task(wake())

    # ------------------------------------------------------------------------------------------------------ requests

    async def _dispatch(self, request: web.Request) -> web.StreamResponse:
        self.calls.append(f"{request.method} {request.path}")
        if request.headers.get("Authorization") == f"Bearer {TOKEN}" and not is_allowed(request):
            return error_response(403, "Forbidden", f'User "ffd" cannot {request.method} {request.path}')
        for entry in self._faults:
            method, part, fault = entry
            if request.method == method and part in request.path_qs:
                self._faults.remove(entry)
                response = await fault(request)
                if response is not None:
                    return response
                break
        with contextlib.suppress(ConnectionError):  # The client has disconnected.
            return await self.handle(request)
        return web.Response()

    async def handle(self, request: web.Request) -> web.StreamResponse:
        """Handle a request without fault injection."""
        path, query = request.path, dict(request.query)
        if path == "/version":
            return web.json_response({"gitVersion": "v0.0.0-fake"})
        if path in fake_issuer.DOCUMENTS:
            return web.json_response(fake_issuer.DOCUMENTS[path])
        if path.endswith("/serviceaccounts/default/token"):
            return web.json_response(fake_issuer.grant(await request.json()))
        if path.removeprefix("/apis/") in self.groups:
            versions = [{"version": version} for version in self.groups[path.removeprefix("/apis/")]]
            return web.json_response({"versions": versions})
        if path.endswith("/log") and self.read_log is not None:
            return await self.read_log(path.removesuffix("/log"), request)
        if request.method == "GET" and query.get("watch"):
            return await self._watch(request, query)
        if request.content_type.endswith("protobuf"):
            body = decode_config_map(await request.read())
        else:
            body = await request.json() if request.body_exists else {}
        if path.endswith("/selfsubjectaccessreviews"):
            attributes = body["spec"]["resourceAttributes"]
            resource = "/".join(filter(None, (attributes["resource"], attributes["subresource"])))
            is_allowed = has_permission(
                attributes["verb"], attributes.get("group", ""), resource, bool(attributes["namespace"])
            )
            is_allowed = is_allowed and resource not in self.denied_resources
            is_allowed = is_allowed and attributes["namespace"] not in self.denied_namespaces
            return web.json_response({"status": {"allowed": is_allowed}})
        if request.method == "POST":
            return self._create(path, body, "dryRun" in query)
        if request.method == "GET" and path not in self.objects and path.rsplit("/", 1)[1] in COLLECTIONS:
            items = [item for _, item in self._collection_items(path) if selects(query, item)]
            return web.json_response({"metadata": {"resourceVersion": str(self._version)}, "items": items})
        if path.endswith("/resourcequotas/few"):
            used = len(self._collection_items(path.replace("/resourcequotas/few", "/pods")))
            return web.json_response({"status": {"hard": {"pods": str(self.quota)}, "used": {"pods": str(used)}}})
        object_path = path.removesuffix("/status")
        if object_path not in self.objects:
            return error_response(404, "NotFound", f"{object_path} not found")
        if request.method == "PATCH":
            if body.get("metadata", {}).get("uid") not in (None, self.objects[object_path]["metadata"].get("uid")):
                return error_response(409, "Conflict", "the UID in the precondition does not match")
            is_strategic = "strategic" in request.headers["Content-Type"]
            self.change(object_path, merged(self.objects[object_path], body, is_strategic))
        elif request.method == "DELETE":
            for name, expected in body.get("preconditions", {}).items():
                if expected not in (None, self.objects[object_path]["metadata"][name]):
                    return error_response(409, "Conflict", f"the {name} in the precondition does not match")
            return web.json_response(self.delete(object_path, body.get("gracePeriodSeconds", DEFAULT_GRACE_S)))
        return web.json_response(self.objects.get(object_path, {}))

    def _collection_items(self, path: str) -> list[tuple[str, Json]]:
        return [
            (item_path, item) for item_path, item in self.objects.items() if self._is_in_collection(path, item_path)
        ]

    def _create(self, path: str, body: Json, is_dry_run: bool) -> web.Response:
        object_path = f"{path}/{body['metadata']['name']}"
        may_be_full = path.endswith("/pods") and len(self.objects) >= self.quota
        if may_be_full and len(self._collection_items(path)) >= self.quota:  # Checked before name conflicts.
            usage = f"requested: pods=1, used: pods={self.quota}, limited: pods={self.quota}"
            return error_response(403, "Forbidden", f'pods "x" is forbidden: exceeded quota: few, {usage}')
        if object_path in self.objects:
            return error_response(409, "AlreadyExists", f"{object_path} already exists")
        if is_dry_run:
            for webhook in self.webhooks if path.endswith("/pods") else ():
                webhook(body)
            return web.json_response(body, status=201)
        namespace = {"namespace": path.split("/namespaces/")[1].split("/")[0]} if "/namespaces/" in path else {}
        body["metadata"] |= {"uid": f"uid-{self._version}", **namespace}
        if path.endswith("/pods"):
            body["status"] = {"phase": "Pending"}
            for webhook in self.webhooks:
                webhook(body)
        self.change(object_path, body)
        return web.json_response(self.objects[object_path], status=201)

    def change(self, path: str, item: Json) -> None:
        """Store an object and notify watchers and controllers. Schedule new pods and remove fully deleted objects."""
        before = self.objects.get(path)
        self._version += 1
        item = {**item, "metadata": {**item["metadata"], "resourceVersion": str(self._version)}}
        metadata = item["metadata"]
        if metadata.get("deletionGracePeriodSeconds") == 0 and not metadata.get("finalizers"):
            self.objects.pop(path, None)
            self._emit_event("DELETED", path, item, before)
            self._run_controllers(path, item)
            return
        self.objects[path] = item
        self._emit_event("MODIFIED" if before else "ADDED", path, item, before)
        if "/pods/" in path:
            self._schedule(path, item)
        self._run_controllers(path, item)

    def _run_controllers(self, path: str, item: Json) -> None:
        for controller in self.controllers:
            controller(path, item)

    def _emit_event(self, kind: str, path: str, item: Json, before: Json | None) -> None:
        self._events.append((self._version, kind, path, item, before))
        self._wake()

    def _schedule(self, path: str, pod: Json) -> None:
        spec = pod["spec"]
        if spec.get("nodeName") or spec.get("schedulingGates") or pod["metadata"].get("deletionTimestamp"):
            return
        affinity = (
            spec.get("affinity", {}).get("nodeAffinity", {}).get("requiredDuringSchedulingIgnoredDuringExecution")
        )
        has_own_scheduler = spec.get("schedulingGroup") or spec.get("schedulerName")
        if affinity is None or has_own_scheduler or pod["status"].get("conditions"):
            return
        node = affinity["nodeSelectorTerms"][0]["matchFields"][0]["values"][0]
        labels = self.objects.get(f"/api/v1/nodes/{node}", {}).get("metadata", {}).get("labels", {})
        if self.is_full or not labels or not spec.get("nodeSelector", {}).items() <= labels.items():
            self.change(path, merged(pod, {"status": {"conditions": [UNSCHEDULABLE]}}))
        else:
            self.change(path, merged(pod, {"spec": {"nodeName": node}}))

    def delete(self, path: str, grace_s: int = 0) -> Json:
        item = self.objects[path]
        metadata, is_pod = item["metadata"], "/pods/" in path
        if not is_pod or not item["spec"].get("nodeName") or item["status"]["phase"] in ("Succeeded", "Failed"):
            grace_s = 0
        if metadata.get("deletionTimestamp") and metadata["deletionGracePeriodSeconds"] <= grace_s:
            return item
        grace_ends_at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(time.time() + grace_s))
        deletion_fields = {"deletionTimestamp": grace_ends_at, "deletionGracePeriodSeconds": grace_s}
        self.change(path, merged(item, {"metadata": deletion_fields}))
        return item

    # --------------------------------------------------------------------------------------------------------- watch

    async def _watch(self, request: web.Request, query: dict[str, str]) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        await response.prepare(request)
        seen, generation = int(query["resourceVersion"]), self._watch_generation
        if seen < self._oldest:
            await response.write(EXPIRED)
            return response
        while generation == self._watch_generation:
            for version, kind, path, item, before in self._events_after(seen):
                seen = version
                if not self._is_in_collection(request.path, path):
                    continue
                is_in, was_in = selects(query, item), before is not None and selects(query, before)
                if is_in or was_in:
                    event_type = kind if is_in and (was_in or kind != "MODIFIED") else ("ADDED" if is_in else "DELETED")
                    await response.write(json.dumps({"type": event_type, "object": item}).encode() + b"\n")
            async with self._changed:
                if generation == self._watch_generation and not self._events_after(seen):
                    await self._changed.wait()
        if self._watch_end_mode == "half a line":
            await response.write(b'{"type":"MODIFIED","object":{"metadata":{"na')
            assert request.transport is not None
            request.transport.close()
        elif self._watch_end_mode == "expired":
            self.forget_history()
            await response.write(EXPIRED)
        return response

    def _events_after(self, version: int) -> list[tuple[int, str, str, Json, Json | None]]:
        return self._events[bisect.bisect_right(self._events, version, key=lambda event: event[0]) :]

    @staticmethod
    def _is_in_collection(watched: str, path: str) -> bool:
        """Return whether `path` belongs to the `watched` collection, which covers one namespace or all namespaces."""
        root, kind = watched.rsplit("/", 1)
        return path.startswith(f"{watched}/") or (path.startswith(f"{root}/namespaces/") and f"/{kind}/" in path)


EXPIRED = (
    b'{"type":"ERROR","object":{"kind":"Status","code":410,"reason":"Expired","message":"too old resource version"}}\n'
)


def error_response(status: int, reason: str, message: str, **headers: str) -> web.Response:
    body = {"kind": "Status", "status": "Failure", "reason": reason, "message": message, "code": status}
    return web.json_response(body, status=status, headers=headers)
