"""Test a template's `pod` table and a volume that ignores `fsGroup` on a real kubelet with and without the sidecar."""

import json
import sys
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes import ffd_image
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster

import ffd
from ffd.host.config.settings import load
from ffd.plugins.runtime.kubernetes.runtime import KubernetesRuntime
from ffd.plugins.runtime.launch import NO_BASH
from ffd.runner.sidecar.directory_check import WARNINGS

pytestmark = pytest.mark.full

WAIT_S = 180
ENDLESS = "echo up >/net/state; until [ -e /net/ignore ]; do sleep 1; done; trap '' TERM; rm /net/ignore; sleep 9999"
SETTINGS = f"""image = "{BUSYBOX}"
checkpoint_claim = "runs"
run_claim = "runs"
templates.typo.pod.spec.hostAliasses = []
[kubernetes.templates.net.pod.spec]
volumes = [{{name = "net", emptyDir = {{}}}}]
[[kubernetes.templates.net.pod.spec.containers]]
name = "task"
volumeMounts = [{{name = "net", mountPath = "/net"}}]
[[kubernetes.templates.net.pod.spec.containers]]
name = "endless"
image = "{BUSYBOX}"
command = ["sh", "-c", "{ENDLESS}"]
volumeMounts = [{{name = "net", mountPath = "/net"}}]
resources.requests = {{cpu = "10m", memory = "16Mi"}}
securityContext = {{allowPrivilegeEscalation = false, capabilities.drop = ["ALL"]}}
"""
SAVE = {"checkpoint": True, "run": "echo training >&2; touch $FFD_CHECKPOINT_DIR/step $FFD_RUN_DIR/file"}
BESIDE = {"template": "net", "run": "until [ -s /net/state ]; do sleep 1; done; cat /net/state"}
IGNORES_SIGTERM = {"template": "net", "run": "touch /net/ignore; while [ -e /net/ignore ]; do sleep 1; done; echo end"}
PIPE = {"image": ffd_image.IMAGE, "run": "echo {1..3}; python3 -c 'raise SystemExit(7)' | tee /dev/null"}


@pytest.mark.timeout(1500)
def test_extra_containers_and_unwritable_directories(tmp_path: Path) -> None:
    try:
        (tmp_path / "ffd.tar").symlink_to(ffd_image.archive())
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    with real_cluster(directory, 1) as plane:
        daemon, config = configure_daemon(plane, directory, SETTINGS), directory / "ffd.toml"
        anyio.run(daemon.start)
        try:
            check_tasks(daemon, directory)
        finally:
            daemon.stop()
        findings = anyio.run(KubernetesRuntime.checks, load(config.read_text(), str(config)).plugins["kubernetes"])
        details = [finding.detail for finding in findings if finding.check == "templates"]
        assert len(details) == 1 and 'unknown field "spec.hostAliasses"' in details[0], findings


def check_tasks(daemon: RealDaemon, directory: Path) -> None:
    def finished(**tasks: Any) -> ffd.Run:
        (directory / "w.json").write_text(json.dumps({"fail_fast": False, "tasks": tasks}))
        return ffd.connect(daemon.address).submit(directory / "w.json").wait(WAIT_S)

    (directory / "runs").chmod(0o755)
    run = finished(save=SAVE)
    before, _, after = run["save"].logs().partition("training")
    assert all(before.count(text) == 1 for text in WARNINGS.values()) and "Permission denied" in after, run.logs()

    (directory / "runs").chmod(0o1777)  # The warning's advice.
    run = finished(save=SAVE, beside=BESIDE, ignores=IGNORES_SIGTERM, pipe=PIPE)
    assert run["save"].state == "succeeded" and "not writable" not in run.logs(), (run.tasks, run.logs())
    assert (run["beside"].state, run["beside"].logs()) == ("succeeded", f"{NO_BASH}\nup\n"), (run.tasks, run.logs())
    assert (run["ignores"].state, run["ignores"].logs()) == ("succeeded", f"{NO_BASH}\nend\n"), run.logs()
    assert (run["pipe"].state, run["pipe"].logs()) == ("failed", "1 2 3\n"), run.logs()


if __name__ == "__main__":
    main(Path(sys.argv[1]))
