"""Install the Helm chart on a real API server. There are no kubelets, so the tests run the pods' programs here."""

import asyncio
import base64
import json
import os
import ssl
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.control_plane import ControlPlane, NotInstalled
from support.kubernetes.helm_chart import (
    CHART,
    EVERYTHING,
    HEAD_NODES,
    OWN_CREDENTIALS,
    SHARED_VOLUME,
    HelmError,
    Release,
    run_helm,
)

from ffd.testing.ports import free_ports

pytestmark = pytest.mark.full


CUSTOM_KINDS = ("HTTPRoute", "BackendTLSPolicy", "ServiceMonitor", "PrometheusRule")  # Their CRDs are not installed.
POLICY = {"policy": "tenants: {}", "policyFiles": {"a b/é/" + "x" * 250: ""}}


@pytest.fixture(scope="module")
def plane(tmp_path_factory):
    try:
        started = ControlPlane(tmp_path_factory.mktemp("plane"))
    except NotInstalled as error:
        pytest.skip(str(error))
    with started:
        yield started


def create_namespace(plane, name):
    plane.kubectl("create", "namespace", name)
    plane.kubectl("label", "namespace", name, "pod-security.kubernetes.io/enforce=restricted")


def send(plane, objects, *command):
    path = plane.directory / "objects.json"
    path.write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    plane.kubectl(*command, "--validate=strict", "-f", str(path))


def get(plane, namespace, name):
    return json.loads(plane.kubectl("-n", namespace, "get", name, "-o", "json"))


def write_kubeconfig(plane, path, namespace, account):
    user = {"token": plane.kubectl("-n", namespace, "create", "token", account).strip()}
    cluster = {"server": plane.server, "certificate-authority": str(plane.certificate)}
    context = {"cluster": "a", "user": "a", "namespace": namespace}
    entries = {"cluster": cluster, "user": user, "context": context}
    config = {f"{kind}s": [{"name": "a", kind: entry}] for kind, entry in entries.items()}
    path.write_text(json.dumps({**config, "current-context": "a"}))
    return path


@pytest.mark.parametrize(
    ("name", "namespace", "values"),
    [
        ("ffd", "plain", {}),
        ("1." + "x" * 51, "n" * 63, EVERYTHING | POLICY),
        ("no", "123", SHARED_VOLUME | OWN_CREDENTIALS),
    ],
    ids=["default", "everything", "shared volume"],
)
def test_the_api_server_accepts_the_objects_and_their_pods_as_restricted(plane, name, namespace, values):
    release = Release(values, name, namespace)
    create_namespace(plane, namespace)
    send(plane, release.all("Namespace", "ServiceAccount", "PriorityClass"), "create")  # Other objects refer to them.
    send(plane, [each for each in release.objects if each["kind"] not in CUSTOM_KINDS], "apply", "--dry-run=server")
    pods = []
    for owner in release.all("Deployment", "StatefulSet", "Job"):
        pod = {"apiVersion": "v1", "kind": "Pod", **owner["spec"]["template"]}
        pod["metadata"] |= {"name": owner["metadata"]["name"], "namespace": namespace}
        if owner["kind"] == "StatefulSet":
            pod["spec"]["volumes"].append({"name": "state", "persistentVolumeClaim": {"claimName": "state"}})
        pods.append(pod)
    send(plane, pods, "create", "--dry-run=server")


def run_hook(plane, release, directory):
    """Run the command of the credentials Job with the Job's permissions, and return its output."""
    job = release.one("Job", suffix="-credentials")
    send(
        plane,
        [each for each in release.objects if each["metadata"]["name"] == "ffd-credentials" and each != job],
        "apply",
    )
    spec = job["spec"]["template"]["spec"]
    kubeconfig = write_kubeconfig(plane, directory / "job", job["metadata"]["namespace"], spec["serviceAccountName"])
    command = [sys.executable, *spec["containers"][0]["command"][1:], "--kubeconfig", kubeconfig]
    result = subprocess.run(command, capture_output=True, text=True, timeout=120)
    assert result.returncode == 0, result.stderr
    return result.stdout


def test_credentials_and_data_survive_upgrades_rollbacks_and_reinstallation(plane, tmp_path):
    def helm(*arguments, values=None):
        run_helm(*arguments, "--namespace", "kept", "--no-hooks", values=values, kubeconfig=plane.kubeconfig)

    def kept():
        return get(plane, "kept", "secret/ffd-credentials"), get(plane, "kept", "pvc/ffd-state")["metadata"]["uid"]

    create_namespace(plane, "kept")
    release = Release({}, "ffd", "kept")
    assert run_hook(plane, release, tmp_path) == "created the Secret ffd-credentials\n"
    helm("install", "ffd", CHART, values={})
    before = kept()
    for values in (HEAD_NODES, {"blobs": HEAD_NODES["blobs"]}, {"sharedVolume": {"enabled": True}}):
        with pytest.raises(HelmError, match="the data would not move"):
            helm("upgrade", "ffd", CHART, values=values)
    plane.kubectl("-n", "kept", "delete", "deployment/ffd-daemon")
    helm("upgrade", "ffd", CHART, values=HEAD_NODES)
    helm("upgrade", "ffd", CHART, values={**HEAD_NODES, "image": "ffd:2", "headNodes": 3})
    helm("rollback", "ffd", "1")
    assert "ffd/leader" not in get(plane, "kept", "service/ffd-daemon")["spec"]["selector"]
    helm("uninstall", "ffd")
    plane.kubectl("-n", "kept", "patch", "configmap/ffd-ca", "--patch", '{"data": {"ca.crt": "outdated"}}')
    assert run_hook(plane, release, tmp_path) == "kept the Secret ffd-credentials\n"
    helm("install", "ffd", CHART, values={})
    assert kept() == before
    assert get(plane, "kept", "configmap/ffd-ca")["data"]["ca.crt"].encode() == base64.b64decode(
        before[0]["data"]["ca.crt"]
    )


def test_an_upgrade_abandons_no_tasks_and_replaces_no_keys(plane):
    def upgrade(*projects):
        arguments = ("upgrade", "--install", "guarded", CHART, "--namespace", "guarded", "--no-hooks")
        run_helm(*arguments, values={"tenants": {"projects": projects}}, kubeconfig=plane.kubeconfig)

    create_namespace(plane, "guarded")
    upgrade("busy", "idle")
    with pytest.raises(HelmError, match="the Secret guarded-credentials is missing"):
        upgrade("busy", "idle")
    plane.kubectl("-n", "guarded", "create", "secret", "generic", "guarded-credentials")
    spec = Release({}, "guarded", "guarded").one("Job", suffix="-check")["spec"]["template"]["spec"]
    for namespace, owner in (("ml-busy", "guarded"), ("ml-idle", "another")):
        plane.kubectl("-n", namespace, "create", "serviceaccount", "task")
        metadata = {"name": "task", "namespace": namespace, "labels": {"ffd/owner": owner}}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": {**spec, "serviceAccountName": "task"}}
        send(plane, [pod], "create")
    for projects in ((), ("idle",)):
        with pytest.raises(HelmError, match="no longer stop the tasks in the namespace ml-busy"):
            upgrade(*projects)
    upgrade("busy")


def test_a_daemon_accepts_the_generated_credentials(plane, tmp_path, monkeypatch):
    """The daemon has the chart's settings and permissions. The client runs the command that the notes print."""
    create_namespace(plane, "ffd")
    release = Release({"monitoring": {"enabled": True}})
    run_hook(plane, release, tmp_path)
    output = run_helm("install", "ffd", CHART, "-n", "ffd", "--no-hooks", values={}, kubeconfig=plane.kubeconfig)
    (connect,) = [line for line in output.splitlines() if line.startswith("  eval ")]
    for name, content in get(plane, "ffd", "secret/ffd-credentials")["data"].items():
        (tmp_path / name).write_bytes(base64.b64decode(content))
        (tmp_path / name).chmod(0o600)
    grpcs, https = free_ports(2)
    toml = release.toml.replace("0.0.0.0:7444", f"127.0.0.1:{https}").replace("/etc/ffd", str(tmp_path))
    (tmp_path / "ffd.toml").write_text(toml)
    monkeypatch.setenv("KUBECONFIG", str(write_kubeconfig(plane, tmp_path / "daemon", "ffd", "ffd")))
    daemon = RealDaemon(
        tmp_path / "d", "--config", str(tmp_path / "ffd.toml"), "--listen", f"grpcs://127.0.0.1:{grpcs}"
    )

    tls = ssl.create_default_context(cafile=tmp_path / "ca.crt")
    tls.verify_flags |= ssl.VERIFY_X509_STRICT  # The default since Python 3.13.
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=tls))
    opener.addheaders = [("Authorization", f"Bearer {(tmp_path / 'metrics-token').read_text()}")]
    paths = [endpoint["path"] for endpoint in release.one("ServiceMonitor")["spec"]["endpoints"]]
    path = os.pathsep.join([str(Path(sys.executable).parent), str(plane._bin), os.environ["PATH"]])
    script = f'{connect}\nffd --address "${{FFD_ADDRESS%:7443}}:{grpcs}" whoami'
    try:
        asyncio.run(daemon.start())
        for route in (*paths, release.pod["spec"]["containers"][0]["readinessProbe"]["httpGet"]["path"]):
            with opener.open(f"https://127.0.0.1:{https}{route}", timeout=60) as response:
                assert response.status == 200
        environment = {**os.environ, "PATH": path, "KUBECONFIG": str(plane.kubeconfig)}
        result = subprocess.run(["sh", "-ec", script], capture_output=True, text=True, env=environment, timeout=120)
        assert result.returncode == 0 and "admin" in result.stdout, result.stderr
    finally:
        daemon.stop()
