"""`ffd exec` with a saved login, against a real daemon and a fake issuer whose tokens expire in real time."""

import subprocess
import sys
from pathlib import Path

import pytest
from support.oidc.fake_issuer import WRITERS, daemon_with
from support.oidc.login import PROJECT, log_in

from ffd import connect

pytestmark = [pytest.mark.full, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]


def test_a_command_outlives_a_login_token_but_not_a_fixed_one(issuer, home):
    issuer.lifetime_s = 16
    bindings = [WRITERS, {**WRITERS, "role": "exec"}]
    with daemon_with(home, [issuer.entry()], bindings=bindings, runtime="local") as address:
        log_in(issuer, address)
        (home / "w.yaml").write_text("tasks: {t: {run: echo started; sleep 60}}")
        run = connect(address, project=PROJECT).submit(home / "w.yaml")
        command = [sys.executable, "-m", "ffd.cli.main", "--address", address]
        options = {"stdin": subprocess.DEVNULL, "text": True, "cwd": Path(__file__).parents[2]}
        options |= {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
        try:
            with subprocess.Popen([*command, "logs", "-f", "w/t"], **options) as logs:
                assert any("started" in line for line in logs.stdout)
                logs.terminate()
            command += ["exec", "w/t", "--", "sh", "-c", "sleep 20; echo done"]
            with (
                subprocess.Popen(command, **options) as renewed,
                subprocess.Popen(["env", f"FFD_TOKEN={issuer.token()}", *command], **options) as fixed,
            ):
                assert "expired" in fixed.stdout.read() and fixed.wait() == 4
                assert (renewed.stdout.read(), renewed.wait()) == ("done\n", 0)
        finally:
            run.cancel()
