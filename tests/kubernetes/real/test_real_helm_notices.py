"""With the chart on real kubelets, a pod's failure is mailed with its cause and without its secret."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from support.kubernetes.control_plane import NotInstalled
from support.kubernetes.full_cluster import HOST, full_cluster, prepare
from support.kubernetes.helm_platform import Platform
from support.kubernetes.kubelet_scripts import run_in_namespaces
from support.servers import helm
from support.servers.smtp import mail_server
from support.waiting import eventually

SECRET = "tok-5f1d9c77e2"
SCRIPT = 'echo "logging in with $TOKEN"; echo "the shard is empty"; exit 3'


@pytest.mark.full
@pytest.mark.timeout(1500)
def test_a_pods_failure_is_mailed_with_its_cause_and_without_its_secret(tmp_path: Path) -> None:
    helm.program()  # The namespaces have no network.
    try:
        prepare(tmp_path)
    except NotInstalled as error:
        pytest.skip(str(error))
    run_in_namespaces(__file__, tmp_path, limit_s=1200)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    with full_cluster(directory) as plane, mail_server(directory, addresses=(HOST,)) as mailbox:
        os.environ["HOME"] = str(directory)
        plane.kubectl("create", "namespace", "ffd")
        keys = (f"--from-literal=url={mailbox.url.replace('127.0.0.1', HOST)}", f"--from-file=ca={mailbox.certificate}")
        plane.kubectl("-n", "ffd", "create", "secret", "generic", "mail", *keys)
        platform = Platform(plane, directory)
        notices = {"existingSecret": "mail", "caKey": "ca", "sender": "ffd@example.test", "domain": "example.test"}
        platform.values |= {"notices": notices, "tenants": {"projects": ["llm"]}}
        platform.values["settings"] = {"kubernetes": {"secrets": ["site"]}}
        platform.upgrade({"llm": {"quota": {"gpus": 4}}})
        platform.connect()
        assert "admin@example.test" in platform.ffd("notify", "--mine")

        set_secret = [sys.executable, "-m", "ffd", "secret", "set", "hub/token", "--project", "llm"]
        subprocess.run(set_secret, input=SECRET, text=True, check=True)
        plane.kubectl("-n", "ml-llm", "create", "secret", "generic", "site", f"--from-literal=token={SECRET}-other")
        for name, secret in (("stored", "hub/token"), ("native", "site/token")):
            task = {"run": SCRIPT, "secrets": {"TOKEN": secret}, "resources": {"cpus": 0.05}}
            (directory / "job.json").write_text(json.dumps({"name": name, "tasks": {"fit": task}}))
            platform.ffd("submit", "job.json")
        platform.ffd("wait", "stored.1", "native.1", succeeds=False)
        assert SECRET not in platform.ffd("logs", "stored.1") + platform.ffd("logs", "native.1")
        eventually(lambda: mailbox.counts("admin") == {"failed": 2}, timeout_s=180)
        text = "\n".join(message.get_content() for message in mailbox.messages)
        print(text)
        assert SECRET not in text and text.count("exit code 3") == 2
        assert text.count("  | logging in with ***\n  | the shard is empty\n") == 2


if __name__ == "__main__":
    main(Path(sys.argv[1]))
