"""Check curves, measured use, stacks, `ffd cp`, `store_on_failure` and `ffd shell` in real pods with the sidecar.

None of the programs imports ffd. They all run at once, in one workflow.
"""

import json
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import ffd
from support.e2e.exec_scenario import WAIT_S, Cli
from support.e2e.harness import RealDaemon
from support.e2e.shell_scenario import Terminal, stop_shells
from support.kubernetes.images import BUSYBOX
from support.kubernetes.kubelet_scripts import VOLUMES
from support.sampling import nvml_stand_in
from support.waiting import eventually

LINK = "https://wandb.ai/lab/llm/runs/abc"
HELD_BYTES = 64 << 20
TRAIN = f"""import pathlib, signal, sys
def save(*_):
    pathlib.Path("model").write_text("final")
    sys.exit("step 2 loss 0.25")
signal.signal(signal.SIGTERM, save)
held = b"x" * {HELD_BYTES}
pathlib.Path("model").write_text("first")
print("wandb: View run at {LINK}\\nstep 1 loss 0.5")
while True: signal.pause()
"""
SMALL = {"cpus": 0.1}
REGEX = {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"}
LOSS = {"loss": "float"}
MODEL = {"model": {"path": "model", "store_on_failure": True}}
TASKS = {
    "printed": {"image": BUSYBOX, "run": "echo step 1 loss 0.5", "metrics": REGEX, "outputs": LOSS},
    "events": {"run": "python3 event_writer.py tb loss:1:0.5", "metrics": {"tensorboard": "tb"}, "outputs": LOSS},
    "crashes": {
        "run": "umask 077; echo 10 >out/step; printf crashed >model; exit 3",
        "checkpoint": {"path": "out"},
        "artifacts": MODEL,
    },
    "late": {"image": BUSYBOX, "command": ["sleep", "999"], "timeout": {"run": "5s"}, "artifacts": MODEL},
    "hangs": {
        "run": "python3 train.py",
        "resources": {**SMALL, "gpus": 1},
        "volumes": VOLUMES,
        "env": {"LD_LIBRARY_PATH": "/runs", "STAND_IN_GPUS": "/runs/gpus"},
        "metrics": REGEX,
        "artifacts": MODEL,
    },
}


def check_unchanged_programs(daemon: RealDaemon, directory: Path) -> None:
    """Run all checks. `directory` is that of `real_daemon.configure_daemon`, and the daemon may exec into pods."""
    nvml_stand_in.set_devices(nvml_stand_in.build(directory / "runs"), "GPU-a -1 55 -1 1024 ok")
    project = directory / "unchanged"
    project.mkdir()
    shutil.copy(Path(__file__).parents[1] / "curves/event_writer.py", project)
    document = {"name": "same", "code": ".", "fail_fast": False, "defaults": {"resources": SMALL}, "tasks": TASKS}
    for name, text in (("train.py", TRAIN), ("model", "initial"), ("same.json", json.dumps(document))):
        (project / name).write_text(text)
    run, cli = ffd.connect(daemon.address).submit(project / "same.json"), Cli(daemon.address)
    eventually(lambda: run["crashes"].state == "failed")
    with ExitStack() as stack:
        stack.callback(stop_shells, daemon.address)
        terminal = Terminal(stack, daemon.address, "same/crashes", "--image", BUSYBOX)
        check_running(run, cli, project)
        eventually(
            lambda: [row["task"] for row in run.tasks if row["state"] not in ("succeeded", "failed")] == ["hangs"]
        )
        run.cancel()
        check_shell(terminal, stack, daemon.address)
    check_ended(run.wait(WAIT_S), cli, project)


def succeed(cli: Cli, *args: object) -> str:
    code, stdout, stderr = cli.run(*map(str, args))
    assert code == 0, (args, stdout, stderr)
    return stdout.decode()


def check_running(run: ffd.Run, cli: Cli, project: Path) -> None:
    def page() -> Any:
        return json.loads(succeed(cli, "describe", "same/hangs", "-o", "json"))

    def is_measured() -> bool:
        use = (page()["task"]["use"] or {}).get("overall", {})
        return use.get("gpu_percent") == 55 and HELD_BYTES < use["memory_bytes"] < 4 * HELD_BYTES

    eventually(lambda: "step 1" in run["hangs"].logs())
    assert "\n  train.py:9 in <module>" in succeed(cli, "stack", "same/hangs")
    # The GPU sampler and the metrics reader are older than the program, and have another directory or other variables.
    assert succeed(cli, "exec", "same/hangs", "--", "sh", "-c", 'cat model "$FFD_ARTIFACT_model"') == "firstfirst"
    succeed(cli, "cp", "same/hangs:model", project / "copied")
    assert (project / "copied").read_text() == "first"
    eventually(is_measured)
    assert LINK in str(page()["trackers"]["links"])


def check_shell(first: Terminal, stack: ExitStack, address: str) -> None:
    """Use a shell in an image without Python, leave it, and enter it again."""
    first.expect("", "A copy of the checkpoint is in out.")
    first.expect("echo 20 >>out/step; echo notes >notes; echo $(cat out/step) $((6 * 7))\r", "10 20 42\r\n")
    assert first.finish("\x1d", "shell.1 keeps running") == 0
    second = Terminal(stack, address, "shell.1")
    second.expect("", "10 20 42\r\n")
    assert second.finish("exit\r", f"ffd --address {address} artifact get shell.1/shell files") == 0


def check_ended(run: ffd.Run, cli: Cli, project: Path) -> None:
    reasons = {row["task"]: row["reason"] for row in run.tasks}
    assert "exit code 3" in reasons["crashes"] and "ran longer than 5s" in reasons["late"], reasons
    assert run["printed"].outputs == run["events"].outputs == {"loss": 0.5}, run.logs()
    assert [row["value"] for row in run["hangs"].metrics("loss")] == [0.5, 0.25], run.logs()
    for task, content in (("crashes", "crashed"), ("late", "initial"), ("hangs", "final")):
        succeed(cli, "artifact", "get", f"same/{task}", "model", project / task)
        assert (project / task).read_text() == content
    succeed(cli, "cp", "same/crashes:out/step", project)  # A reader pod sends it.
    assert (project / "step").read_text() == "10\n", "the shell must not have changed the original checkpoint"
