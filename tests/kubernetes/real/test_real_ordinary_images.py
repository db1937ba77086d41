"""Test scratch volumes, the user's own commands and the hint about permissions."""

import json
import os
import pty
import select
import sys
import termios
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.exec_scenario import Cli, finish
from support.kubernetes.images import PYTHON
from support.kubernetes.kubelet_scripts import CONFIG, VOLUMES, run_in_namespaces
from support.kubernetes.real_daemon import configure_daemon
from support.kubernetes.real_nodes import real_cluster
from support.waiting import eventually

import ffd

pytestmark = pytest.mark.full

WAIT_S = 150
SETTINGS = f"""image = "{PYTHON}"
claims = ["runs"]
checkpoint_claim = "runs"
templates.other.user_id = 4321
"""
IN_SCRATCH = {"volumes": [{"mount": "/workspace", "scratch": True}], "workdir": "/workspace"}
# Install `tool` as pip would, and an `ls` that must not hide the image's.
INSTALL = (
    "d=$HOME/.local/bin; mkdir -p $d; printf '#!/bin/sh\\necho found $PATH\\n' >$d/tool; chmod +x $d/tool; "
    "cp $d/tool $d/ls"
)
USE = f"{INSTALL}; ls -d /bin; tool"
FOUND = "/bin\nfound /bin:/ffd/home/.local/bin/\n"
PROBE = "import subprocess\ntry: subprocess.run('missing')\nexcept FileNotFoundError: pass"
RESUME = "[ ! -e left ]; touch left; [ -e saved/step ] || { touch saved/step; exit 1; }"
SUCCEEDING: dict[str, dict[str, Any]] = {
    "items": {
        **IN_SCRATCH,
        "foreach": [1, 2],
        "run": '[ -z "$(ls -A)" ]; echo $FFD_ITEM >out; sleep 3',
        "artifacts": {"out": {"path": "out", "store": True}},
    },
    "resumed": {**IN_SCRATCH, "run": RESUME, "checkpoint": {"path": "saved"}, "retry": {"max": 1, "backoff": "1ms"}},
    "nested": {
        "volumes": [{"claim": "runs", "mount": "/workspace/runs"}, *IN_SCRATCH["volumes"]],
        "run": "touch /workspace/lost /workspace/runs/kept",
    },
    "script": {"run": USE},
    "shell": {"command": ["sh", "-c", USE]},
    "python": {"command": ["python3", "-c", "import os, sys; os.system(sys.argv[1])", USE]},
    "probe": {"command": ["python3", "-c", PROBE], "env": {"HOME": "/runs/private"}, "volumes": VOLUMES},
}
TOO_LARGE = {**IN_SCRATCH, "run": "head -c 8000000 /dev/zero >big; sleep 900", "resources": {"disk": "4Mi"}}
FAILING: dict[str, dict[str, Any]] = {
    "denied": {"run": "mkdir /workspace"},
    "other": {"command": ["mkdir", "/workspace"], "template": "other"},
    "unstarted": {"command": ["/etc/hosts"]},
    "lost": {**IN_SCRATCH, "run": "touch m", "env": {"OUT": "/workspace"}, "artifacts": {"m": {"path": "$OUT/m"}}},
}


@pytest.mark.timeout(1200)
def test_an_ordinary_image_works_without_the_operator(tmp_path: Path) -> None:
    run_in_namespaces(__file__, tmp_path, limit_s=1000)


def main(directory: Path) -> None:
    with real_cluster(directory, 1) as plane:
        daemon = configure_daemon(plane, directory, SETTINGS)
        plane.kubectl("apply", "-k", str(CONFIG / "exec"))
        (directory / "runs/private").mkdir(mode=0o700)
        anyio.run(daemon.start)
        try:
            too_large = submit(daemon.address, {"a": TOO_LARGE}).handle
            for check in (check_successes, check_failures, check_exec_and_shell):
                check(daemon.address)
            check_eviction(daemon.address, too_large)  # The kubelet measures volumes once a minute.
        finally:
            daemon.stop()


def submit(address: str, tasks: dict[str, Any]) -> ffd.Run:
    Path("w.json").write_text(json.dumps({"fail_fast": False, "tasks": tasks}))
    return ffd.connect(address).submit(Path("w.json"))


def why(address: str, ref: str) -> str:
    return " ".join(Cli(address).run("why", ref)[1].decode().split())


def check_successes(address: str) -> None:
    run = submit(address, SUCCEEDING).wait(WAIT_S)
    assert run.state == "succeeded", (run.tasks, run.logs())
    assert all(run[name].logs().endswith(FOUND) for name in ("script", "shell", "python")), run.logs()
    Path("runs/kept").unlink()


def check_failures(address: str) -> None:
    run = submit(address, FAILING).wait(WAIT_S)
    answers = {name: why(address, f"{run.handle}/{name}") for name in FAILING}
    assert "would be deleted with the pod" in answers["lost"], answers
    for name, user_id in (("denied", 1000), ("other", 4321), ("unstarted", 1000)):
        assert f"the pod ran as UID {user_id}" in answers[name] and "#images-that-expect-root" in answers[name], answers


def check_eviction(address: str, handle: str) -> None:
    eventually(
        lambda: why(address, handle), lambda text: "used more storage than it requested" in text, timeout_s=WAIT_S
    )


def check_exec_and_shell(address: str) -> None:
    cli, run = Cli(address), submit(address, {"idle": {**IN_SCRATCH, "command": ["sleep", "600"]}})
    eventually(lambda: cli.run("exec", run.handle, "--", "true"), lambda result: result[0] == 0, timeout_s=WAIT_S)
    result = cli.run("exec", run.handle, "--", "sh", "-c", USE)
    assert result[:2] == (0, FOUND.encode()), result
    check_shell(cli, f"{run.handle}/idle")
    run.cancel()


def check_shell(cli: Cli, task: str) -> None:
    """Check that a task's shell has its scratch volume, and finds the user's commands."""
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(ours, (24, 200))
    process = cli.start("shell", task, stdin=theirs, stdout=theirs, start_new_session=True)
    screen = b""

    def read_screen() -> bytes:
        nonlocal screen
        assert process.poll() is None, (screen, finish(process))
        while select.select([ours], [], [], 0)[0]:
            screen += os.read(ours, 4096)
        return screen

    eventually(read_screen, lambda text: b"$ " in text, timeout_s=WAIT_S)
    os.write(ours, f"{INSTALL}; touch /workspace/new && tool\n".encode())
    eventually(read_screen, lambda text: b":/ffd/home/.local/bin/\r" in text, timeout_s=WAIT_S)
    os.write(ours, b"exit\n")
    assert finish(process)[0] == 0


if __name__ == "__main__":
    main(Path(sys.argv[1]))
