"""A release of the chart on `full_cluster`, whose commands use the project `llm`."""

import base64
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.ffd_image import IMAGE
from support.kubernetes.helm_chart import CHART
from support.servers import helm

WAIT_S = 300
ROOT = {"/": {"implicit_subprojects": False}}


class Platform:
    """A release of the chart, and the commands of its administrator."""

    def __init__(self, plane: ControlPlane, directory: Path) -> None:
        self.plane, self.directory = plane, directory
        self.values: dict[str, Any] = {"image": IMAGE, "tenants": {"projects": ["vision"]}}

    def helm(self, *arguments: object, succeeds: bool = True) -> str:
        output = self._run(helm.program(), *arguments, "--namespace", "ffd", succeeds=succeeds)
        print(f"$ helm {arguments[0]}\n{output.partition('NOTES:')[0]}", flush=True)
        return output

    def upgrade(self, tenants: dict[str, Any], *, succeeds: bool = True, **values: Any) -> str:
        """Upgrade without `--wait`, so that the hooks alone must wait for the daemon."""
        path = self.directory / "values.json"
        path.write_text(json.dumps({**self.values, "policy": {"tenants": {**ROOT, **tenants}}, **values}))
        flags = ("--install", "--create-namespace", "--values", path)
        return self.helm("upgrade", "ffd", CHART, *flags, succeeds=succeeds)

    def connect(self) -> None:
        address = self.plane.kubectl("-n", "ffd", "get", "service/ffd-daemon", "-o", "jsonpath={.spec.clusterIP}")
        Path("hosts").write_text(f"127.0.0.1 localhost\n{address} ffd-daemon.ffd.svc\n")
        self._run("mount", "--bind", "hosts", "/etc/hosts")  # Only in this cluster's mount namespace.
        data = json.loads(self.plane.kubectl("-n", "ffd", "get", "secret/ffd-credentials", "-o", "jsonpath={.data}"))
        os.environ["FFD_ADDRESS"] = "grpcs://ffd-daemon.ffd.svc:7443"
        for variable, key in (("FFD_TOKEN", "admin-token"), ("FFD_CA", "ca.crt")):
            os.environ[variable] = base64.b64decode(data[key]).decode()

    def ffd(self, *arguments: object, succeeds: bool = True) -> str:
        return self._run(sys.executable, "-m", "ffd", "--project", "llm", *arguments, succeeds=succeeds)

    def pods(self, namespace: str, selector: str) -> list[str]:
        """Return the UID and the restart count of each selected pod."""
        template = "jsonpath={range .items[*]}{.metadata.uid}/{.status.containerStatuses[0].restartCount} {end}"
        return self.plane.kubectl("-n", namespace, "get", "pods", "-l", selector, "-o", template).split()

    def daemon_pods(self) -> list[str]:
        return self.pods("ffd", "app.kubernetes.io/component=daemon")

    def task_pods(self) -> list[str]:
        return self.pods("ml-llm", "ffd/owner")

    def _run(self, *command: object, succeeds: bool = True) -> str:
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        result = subprocess.run([*map(str, command)], text=True, timeout=WAIT_S + 60, **options)
        assert (result.returncode == 0) == succeeds, (command, result.stdout)
        return result.stdout
