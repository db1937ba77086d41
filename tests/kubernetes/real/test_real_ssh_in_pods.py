"""`ffd ssh-proxy` with pods on a real node, whose images have no SSH server."""

import shutil
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e import ssh_scenario as scenario
from support.e2e.harness import RealDaemon
from support.e2e.ssh_scenario import FFD, SFTP_SERVER, Ssh
from support.kubernetes.images import PYTHON, SIDECAR, make_image_with_programs
from support.kubernetes.kubelet_scripts import CONFIG, DAEMON, run_in_namespaces
from support.kubernetes.real_nodes import GATEWAY, programs, real_cluster

pytestmark = [pytest.mark.full, pytest.mark.safety, scenario.needs_openssh]

TOOLS = "docker.io/test/tools:1"  # has the file tools, and a user with the pod's UID
NAMELESS = "docker.io/test/nameless:1"  # has only the file tools
SMALL = {"cpus": "100m", "memory": "300Mi"}


@pytest.mark.timeout(900)
def test_ssh_reaches_pods(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=800)


def main(directory: Path) -> None:
    """Run the test scenario. The process must already be in its own Linux namespaces."""
    make_images(directory)
    with real_cluster(directory, 1) as plane:
        plane.kubectl("apply", "-k", str(CONFIG))
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        plane.kubectl("wait", "--for=create", "--timeout=60s", "-n", "ffd", "serviceaccount/default")
        config = directory / "ffd.toml"
        kubeconfig = plane.write_daemon_kubeconfig(directory / "kubeconfig")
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
        new_token = [*FFD, "daemon", "token", "ana", "--project", "*", "--permission", "exec", "--config", config]
        token = subprocess.run(new_token, capture_output=True, text=True, check=True).stdout.strip()
        daemon = RealDaemon(directory / "d", "--config", str(config), "--listen", DAEMON)
        anyio.run(daemon.start)
        try:
            ssh = Ssh(directory / "user", daemon.address, token)
            check_images(ssh)
            scenario.check_shell(ssh, "--cpus", SMALL["cpus"], "--memory", SMALL["memory"])
            scenario.check_ssh(ssh, directory / "tokens.toml", SMALL, buffered_bytes=130_000_000)
        finally:
            daemon.stop()


def make_images(directory: Path) -> None:
    names = ("scp", "rsync", "git", "git-upload-pack", "git-receive-pack")
    files = {f"bin/{name}": Path(shutil.which(name)).resolve() for name in names}
    files[SFTP_SERVER] = Path(SFTP_SERVER)
    (directory / "passwd").write_text("user:x:1000:1000::/tmp:/bin/sh\n")
    busybox = programs() / "bin/busybox"
    make_image_with_programs(directory / "nameless.tar", NAMELESS, busybox, files)
    make_image_with_programs(directory / "tools.tar", TOOLS, busybox, {**files, "etc/passwd": directory / "passwd"})


def check_images(ssh: Ssh) -> None:
    images = {"plain": PYTHON, "tools": TOOLS, "nameless": NAMELESS}
    script = "cd /dev/shm; touch marker; exec sleep 3000"  # Without Python, a task cannot get code.
    tasks = {name: {"run": script, "image": image, "resources": SMALL} for name, image in images.items()}
    with ssh.running_tasks("files", tasks, has_code=False):
        probe = "id -u; command -v sshd; grep -s :1000: /etc/passwd"
        assert ssh.run("files.1.plain.ffd", probe)[1] == b"1000\n"
        scenario.check_missing_tools(ssh, "files.1.plain.ffd", has_sftp_server=False)
        scenario.check_file_tools(ssh, "files.1.tools.ffd")
        for options in ((), ("-O",)):
            code, _, error = ssh.tool("scp", *options, "config", "files.1.nameless.ffd:")
            assert code and "needs an entry for the task's UID in /etc/passwd" in error, error
        assert ssh.tool("rsync", "config", "files.1.nameless.ffd:") == (0, b"", "")


if __name__ == "__main__":
    main(Path(sys.argv[1]))
