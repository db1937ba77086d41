"""Test the task wrapper in pods on real nodes, with no volume: code, inputs, stored artifacts, caching and signals.

The same cluster also tests `ffd exec`, `ffd port-forward` and the launchers for MPI and Ray.
"""

import json
import subprocess
import sys
from functools import partial
from pathlib import Path

import anyio
import pytest
from support.e2e.exec_scenario import check_exec_and_port_forward
from support.e2e.harness import RealDaemon
from support.e2e.launcher_scenario import check_pods
from support.kubernetes.images import PYTHON, SIDECAR
from support.kubernetes.kubelet_scripts import CONFIG, DAEMON, run_in_namespaces
from support.kubernetes.real_nodes import GATEWAY, real_cluster

import ffd

pytestmark = pytest.mark.full

WAIT_S = 240
SOURCE = """
import os, signal, sys, time
import ffd

def total():
    for step in range(1000):
        ffd.progress(step, loss=step / 2)
    names = sorted(os.listdir("shards"))
    assert names == sorted(os.listdir(ffd.get_input("shards.out")))
    return {"text": " ".join([*names, open("conf").read()])}

if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("got the signal"))
    time.sleep(600)
"""
SHARDS = 'mkdir d; hostname >d/$FFD_RANK; for k in $(seq 900); do echo step=$k >>"$FFD_OUTPUT"; done'
TASKS = {
    "shards": {
        "run": SHARDS,
        "gang": 2,
        "resources": {"gpus": 8},
        "env": {"PATH": "/opt/bin:$PATH"},
        "outputs": {"step": "int"},
        "artifacts": {"out": {"path": "d", "store": True}},
        "cache": True,
    },
    "total": {
        "call": "mine:total",
        "files": {"conf": "inline"},
        "inputs": {"shards": "${{ tasks.shards.artifacts.out.uri }}"},
        "outputs": {"text": "string"},
        "cache": True,
    },
}
FAILING = {
    "stopped": {"command": ["python3", "-m", "mine"], "timeout": {"run": "8s"}},
    "missing": {"command": ["python3", "-c", ""], "artifacts": {"out": {"path": "nothing", "store": True}}},
}


@pytest.mark.timeout(900)
def test_the_task_wrapper_works_in_pods(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with real_cluster(directory, 2) as plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        config, kubeconfig = directory / "ffd.toml", plane.write_daemon_kubeconfig(directory / "kubeconfig")
        config.write_text(
            f'[daemon]\nruntime = "kubernetes"\nadvertise_to_tasks = "{DAEMON}"\n'
            'tls_cert = "tls.crt"\ntls_ca = "tls.crt"\ntls_key = "tls.key"\ntokens_file = "tokens.toml"\n'
            f'[kubernetes]\nkubeconfig = "{kubeconfig}"\nnamespace = "ffd"\nimage = "{PYTHON}"\n'
            f'sidecar_image = "{SIDECAR}"\n'
        )
        openssl = (
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -subj /CN=ffd "
            f"-addext subjectAltName=IP:{GATEWAY} -keyout tls.key -out tls.crt"
        )
        subprocess.run(openssl.split(), check=True)
        subprocess.run([sys.executable, "-m", "ffd.cli.main", "daemon", "token", "me", "--config", config], check=True)
        daemon = RealDaemon(directory / "d", "--config", str(config), "--listen", DAEMON)
        anyio.run(daemon.start)
        try:
            run_workflows(ffd.connect(daemon.address), directory / "project")
            check_pods(ffd.connect(daemon.address), directory / "launchers")
            allow = partial(plane.kubectl, "apply", "-k", str(CONFIG / "exec"))
            check_exec_and_port_forward(daemon, directory / "debugged", allow)
        finally:
            daemon.stop()


def run_workflows(client: ffd.Daemon, project: Path) -> None:
    (project / "src").mkdir(parents=True)
    (project / "src/mine.py").write_text(SOURCE)
    (project / "conf").write_text("snapshot")
    for name, tasks in (("good", TASKS), ("bad", FAILING)):
        (project / f"{name}.json").write_text(json.dumps({"code": ".", "fail_fast": False, "tasks": tasks}))
    first, failing = client.submit(project / "good.json"), client.submit(project / "bad.json")
    assert first.wait(WAIT_S).state == "succeeded", (first.why(), first.logs())
    assert first["shards"].outputs["step"] == 900 and first["total"].outputs == {"text": "0 1 inline"}
    assert [row["value"] for row in first["total"].metrics("loss")] == [step / 2 for step in range(1000)]
    again = client.submit(project / "good.json").wait(WAIT_S, check=True)
    assert again["shards"].outputs == first["shards"].outputs  # Another run would have other host names.
    reasons = {row["task"]: row["reason"] for row in failing.wait(WAIT_S).tasks}
    assert "no regular file or directory exists at /ffd/home/work/nothing" in reasons["missing"], reasons
    assert "got the signal" in failing["stopped"].logs(), (reasons, failing.logs())


if __name__ == "__main__":
    main(Path(sys.argv[1]))
