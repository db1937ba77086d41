"""`ffd ssh-proxy` on a real Slurm."""

from pathlib import Path

import pytest
from support.e2e.ssh_scenario import TASK, Ssh, check_file_tools, check_ssh, needs_openssh
from support.slurm.slurm_faults import SMALL, settings
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety, needs_openssh]


@pytest.mark.timeout(900)
def test_ssh_reaches_tasks_on_compute_nodes(tmp_path_factory: pytest.TempPathFactory) -> None:
    with slurm_user('[daemon]\ntokens_file = "tokens.toml"\n' + settings("main")) as user:
        token = user.ffd("daemon", "token", "ana", "--project", "*", "--permission", "exec").strip()
        user.start_daemon()
        ssh = Ssh(tmp_path_factory.mktemp("ssh"), f"unix:{user.env['FFD_STATE']}/ffd.sock", token)
        with ssh.running_tasks("files", {"work": {**TASK, "resources": SMALL}}):
            check_file_tools(ssh, "files.1.ffd")
        check_ssh(ssh, Path(user.home, "tokens.toml"), SMALL, buffered_bytes=100_000_000)
