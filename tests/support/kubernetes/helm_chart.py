"""Render the Helm chart with the real Helm, and look into the result."""

import base64
import json
import os
import subprocess
from pathlib import Path

import yaml

from ffd.host.config import settings
from support.servers import helm

CONFIG = Path(__file__).parents[3] / "config"
CHART = CONFIG / "helm/ffd"
IMAGE = "registry.example.com/ffd:1"
HEAD_NODES = {"headNodes": 2, "postgres": {"existingSecret": "db"}, "blobs": {"url": "s3://bucket/ffd"}}
SHARED_VOLUME = {"headNodes": 3, "postgres": {"dsn": "postgres://ffd:pw@db/ffd"}, "sharedVolume": {"enabled": True}}
EVERYTHING = {
    **HEAD_NODES,
    "imagePullSecrets": ["registry"],
    "blobs": {"url": "s3://bucket/ffd", "endpoint": "https://s3.example.com", "region": "eu", "existingSecret": "s3"},
    "checkpoints": {"enabled": True, "storageClass": "nfs"},
    "oidc": {
        "issuers": [{"issuer": "https://sso.example.com", "audience": "ffd", "client_id": "ffd"}],
        "bindings": [{"project": "research", "role": "write", "group": "/research"}],
    },
    "gangs": {"backend": "kueue", "queue": "{tenant}"},
    "tenants": {"projects": ["research/llm", "Team_1"]},
    "ingress": {"enabled": True, "host": "ffd.example.com", "className": "nginx", "tlsSecret": "public"},
    "gateway": {"enabled": True, "host": "ffd.example.com", "parentRefs": [{"name": "public"}]},
    "monitoring": {"enabled": True, "labels": {"release": "prometheus"}},
    "trustedProxies": ["10.244.0.0/16", "fd00::/8"],
    "nodeSelector": {"pool": "system"},
    "tolerations": [{"key": "system", "operator": "Exists"}],
    "extraEnv": [{"name": "SSL_CERT_FILE", "value": "/etc/ca/ca.crt"}],
    "extraVolumes": [{"name": "ca", "configMap": {"name": "ca"}}],
    "extraVolumeMounts": [{"name": "ca", "mountPath": "/etc/ca"}],
}
OWN_CREDENTIALS = {
    "tls": {"existingSecret": "certificate", "caKey": "tls.crt"},
    "tokens": {"existingSecret": "tokens"},
    "keys": {"existingSecret": "keys"},
}


class HelmError(Exception):
    pass


def run_helm(*arguments, values=None, kubeconfig=os.devnull):
    """Run Helm and return its output. It reaches no cluster other than that of `kubeconfig`."""
    command = [helm.program(), *arguments, *(() if values is None else ("--values", "-"))]
    text = json.dumps({"image": IMAGE, **(values or {})})
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig)}
    result = subprocess.run(command, input=text, capture_output=True, text=True, env=environment, timeout=120)
    if result.returncode:
        raise HelmError(result.stderr)
    return result.stdout


class Release:
    """The objects that `helm template` prints."""

    def __init__(self, values=None, name="ffd", namespace="ffd", *flags):
        self.text = run_helm("template", name, CHART, "--namespace", namespace, *flags, values=values or {})
        self.objects = [each for each in yaml.load_all(self.text, yaml.CSafeLoader) if each]

    def all(self, *kinds):
        return [each for each in self.objects if each["kind"] in kinds]

    def one(self, *kinds, suffix=""):
        (found,) = [each for each in self.all(*kinds) if each["metadata"]["name"].endswith(suffix)]
        return found

    @property
    def pod(self):
        return self.one("Deployment", "StatefulSet")["spec"]["template"]

    @property
    def toml(self):
        return base64.b64decode(self.one("Secret", suffix="-settings")["data"]["ffd.toml"]).decode()

    @property
    def settings(self):
        return settings.load(self.toml, "ffd.toml")
