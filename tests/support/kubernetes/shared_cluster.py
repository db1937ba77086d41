"""The additions of a shared cluster for the real control plane: quotas, defaults, policies and injected containers."""

import base64
import json
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import yaml

from support.kubernetes.control_plane import ControlPlane
from support.waiting import eventually

Json = dict[str, Any]
RESTRICTED = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
RULES = """
apiVersion: v1
kind: ResourceQuota
metadata: {name: shared, namespace: ffd}
spec: {hard: {pods: "5000", limits.cpu: "1000", requests.nvidia.com/gpu: "64"}}
---
apiVersion: v1
kind: LimitRange
metadata: {name: shared, namespace: ffd}
spec: {limits: [{type: Container, default: {cpu: "1", memory: 512Mi}}]}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {name: team-label}
spec:
  matchConstraints:
    resourceRules: [{apiGroups: [""], apiVersions: [v1], operations: [CREATE, UPDATE], resources: [pods]}]
  validations: [{expression: "'team' in object.metadata.labels"}]
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {name: team-label}
spec: {policyName: team-label, validationActions: [Deny]}
"""


def apply(plane: ControlPlane, *manifests: Json) -> None:
    path = plane.directory / "manifests.yaml"
    path.write_text(yaml.safe_dump_all(manifests))
    plane.kubectl("apply", "-f", str(path))


def container(name: str, image: str, script: str, **fields: Any) -> Json:
    return {"name": name, "image": image, "command": ["/bin/sh", "-c", script], "securityContext": RESTRICTED, **fields}


@contextmanager
def injecting(plane: ControlPlane, patch_for: Callable[[Json], list[Json]]) -> Iterator[None]:
    """Serve a mutating webhook that applies the JSON patch `patch_for(pod)` to each new pod in the namespace `ffd`."""
    is_active = threading.Event()

    class Webhook(BaseHTTPRequestHandler):
        def do_POST(self) -> None:
            review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
            request = review.pop("request")
            patch = base64.b64encode(json.dumps(patch_for(request["object"])).encode()).decode()
            response = {"uid": request["uid"], "allowed": True, "patchType": "JSONPatch", "patch": patch}
            body = json.dumps({**review, "response": response}).encode()
            is_active.set()
            self.send_response(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    tls.load_cert_chain(plane.certificate, plane.certificate.with_suffix(".key"))
    with ThreadingHTTPServer(("127.0.0.1", 0), Webhook) as server:
        server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever).start()
        try:
            apply(plane, _registration(plane, server.server_port))
            while not is_active.is_set():
                plane.kubectl("-n", "ffd", "run", "probe", "--image=any", "--dry-run=server", check=False)
            yield
        finally:
            server.shutdown()


def _registration(plane: ControlPlane, port: int) -> Json:
    client = {"url": f"https://127.0.0.1:{port}", "caBundle": base64.b64encode(plane.certificate.read_bytes()).decode()}
    webhook = {
        "name": "inject.example.com", "clientConfig": client, "admissionReviewVersions": ["v1"], "sideEffects": "None",
        "namespaceSelector": {"matchLabels": {"kubernetes.io/metadata.name": "ffd"}},
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]}],
    }  # fmt: skip
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration"}
    return {**kind, "metadata": {"name": "inject"}, "webhooks": [webhook]}


@contextmanager
def shared_profile(plane: ControlPlane) -> Iterator[None]:
    """Add a ResourceQuota, a LimitRange, a policy that requires the label `team`, and a sidecar that never exits."""
    proxy = container("proxy", "proxy", "sleep 99999")
    with injecting(plane, lambda _: [{"op": "add", "path": "/spec/containers/-", "value": proxy}]):
        apply(plane, *yaml.safe_load_all(RULES))
        plane.kubectl("-n", "ffd", "wait", "--for=jsonpath={.status.used.pods}", "--timeout=60s", "quota/shared")
        probe = ("-n", "default", "run", "probe", "--image=any", "--labels=a=b", "--dry-run=server")
        eventually(lambda: not plane.kubectl(*probe, check=False), what="the policy to take effect")
        yield
