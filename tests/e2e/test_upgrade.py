"""Running tasks survive an in-place upgrade of ffd."""

import json
import os
import pkgutil
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import anyio
import pytest
import yaml
from support.e2e.harness import RealDaemon
from support.e2e.releases import ROOT, for_live_upgrades, install, unpack_release
from support.e2e.upgrade_scenario import Scenario
from support.waiting import eventually

import ffd

pytestmark = [pytest.mark.slow, pytest.mark.safety]

TIMEOUT_S = 60
TASKS = ("script", "installed", "standalone")

# The program uses the SDK before the upgrade, but needs the lazily imported modules only afterwards.
PROGRAM = """
import os, time, ffd

def main(name):
    ffd.log("waiting for the gate")
    with open(f"{name}.started", "a") as file:
        print(os.getpid(), file=file)
    while not os.path.exists("gate"):
        time.sleep(0.02)
    assert ffd.submit and ffd.aio.submit
    ffd.set_output("answer", ffd.params()["answer"])
    ffd.set_output("pid", os.getpid())
    ffd.set_output("package", os.path.realpath(ffd.__path__[0]))

if __name__ == "__main__":
    main("script")
"""

# `train` runs through the upgrade. `make` ends before it, and `after` starts after it.
RESULT_TASKS = """
  make:
    run: echo rows > made
    artifacts: {data: {path: made, store: true}}
  train:
    inputs: {data: "${{ tasks.make.artifacts.data.uri }}"}
    run: |
      echo "version=$(python3 -c 'import ffd; print(ffd.__version__)')" >> "$FFD_OUTPUT"
      echo step 1 loss 0.25
      echo > "$TOP/$FFD_TASK.ready"
      until [ -e "$TOP/gate" ]; do sleep 0.1; done
      echo step 2 loss 0.5
      echo "attempt=$FFD_ATTEMPT" >> "$FFD_OUTPUT"
      echo "model of $(cat data)" > "$FFD_ARTIFACT_model"
      echo report > "$FFD_ARTIFACT_report"
    outputs: {version: string, attempt: int, loss: float, loss_min: float}
    artifacts: {model: {path: model, store: true}, report: {path: $FFD_RUN_DIR/report}}
  after:
    inputs: {weights: "${{ tasks.train.artifacts.model.uri }}"}
    env: {REPORT: "${{ tasks.train.artifacts.report.uri }}"}
    run: echo "text=$(cat weights), $(cat "$REPORT")" >> "$FFD_OUTPUT"
    outputs: {text: string}
"""
# The old daemon's timeout stops the first attempt, whose grace period lasts through the upgrade.
STOPPING = """
[ "$FFD_ATTEMPT" = 1 ] || exec test -e "$FFD_CHECKPOINT_DIR/saved"
trap 'echo > "$TOP/$FFD_TASK.ready"' TERM
echo step 1 loss 1
until [ -e "$TOP/gate" ]; do sleep 0.1 || :; done 2>/dev/null
echo > "$FFD_CHECKPOINT_DIR/saved"
"""
# It makes steps until the gate opens, and then hangs and prints only $HUNG.
HANGING = """
echo partial > "$FFD_ARTIFACT_draft"
step=0
until [ -e "$TOP/gate" ]; do
  echo step $((step += 1)) loss 1
  echo > "$TOP/$FFD_TASK.ready"
  sleep 0.2
done
while :; do printf "$HUNG"; sleep 0.2; done
"""


@pytest.fixture
def daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[RealDaemon]:
    """Provide a daemon that imports ffd from `site` in the working directory, as do its tasks."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path / "site"))
    for name in ("XDG_STATE_HOME", "XDG_CONFIG_HOME", "XDG_RUNTIME_DIR"):
        monkeypatch.setenv(name, str(tmp_path))
    daemon = RealDaemon(tmp_path / "state", "--pretend", "1x8:H100")
    yield daemon
    (tmp_path / "gate").touch()
    if daemon.process is not None and daemon.process.poll() is None:
        daemon.stop()


def python_env(name: str, flags: str = "") -> dict[str, str]:
    """Return a task environment in which `python3` is this interpreter with the given flags."""
    wrapper = Path(name, "python3").absolute()
    wrapper.parent.mkdir(exist_ok=True)
    wrapper.write_text(f'#!/bin/sh\nexec {shlex.quote(sys.executable)} {flags} "$@"\n')
    wrapper.chmod(0o755)
    return {"PATH": f"{wrapper.parent}:{os.environ['PATH']}"}


def submit(daemon: RealDaemon) -> ffd.Run:
    """Submit a script task and two `call` tasks, one of which uses a Python without ffd."""
    Path("program.py").write_text(PROGRAM)
    common = {"env": python_env("full"), "outputs": {"answer": "int", "pid": "int", "package": "string"}}
    call = {**common, "call": "program:main"}
    tasks = {
        "script": {**common, "run": "python3 program.py"},
        "installed": {**call, "with": {"name": "installed"}},
        "standalone": {**call, "with": {"name": "standalone"}, "env": python_env("bare", "-E -S")},
    }
    return ffd.connect(daemon.address).submit({"name": "upgrade", "params": {"answer": 42}, "tasks": tasks})


def wait_until_started(run: ffd.Run) -> None:
    for name in TASKS:
        assert any("waiting for the gate" in line for line in run[name].follow()), run.why()


def finish(run: ffd.Run) -> None:
    """Release the tasks, and check that each one ran exactly once and delivered its outputs."""
    Path("gate").touch()
    run.wait(TIMEOUT_S, check=True)
    for name in TASKS:
        outputs = run[name].outputs
        assert outputs["answer"] == 42
        assert Path(f"{name}.started").read_text() == f"{outputs['pid']}\n"
        assert Path(outputs["package"]).is_relative_to(Path.cwd())


@for_live_upgrades()
def test_tasks_of_an_earlier_release_are_adopted_and_finish(daemon: RealDaemon, tmp_path: Path, version: str) -> None:
    install(unpack_release(version, tmp_path / "old"))
    anyio.run(daemon.start)
    run = submit(daemon)
    wait_until_started(run)
    assert daemon.stop() == 0

    install(ROOT)
    anyio.run(daemon.start)
    finish(run)
    package = Path(run["standalone"].outputs["package"])
    assert f'__version__ = "{version}"' in (package / "__init__.py").read_text()

    later = submit(daemon)
    later.wait(TIMEOUT_S, check=True)
    assert Path(later["standalone"].outputs["package"]).is_relative_to(daemon.state)


@for_live_upgrades()
def test_old_tasks_can_be_debugged_and_finish(
    daemon: RealDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: str
) -> None:
    monkeypatch.setenv("FFD_ADDRESS", daemon.address)
    monkeypatch.setenv("PATH", python_env("full")["PATH"])
    scenario = Scenario("upgrade", lambda *arguments: [sys.executable, "-m", "ffd", *arguments], tmp_path)
    install(unpack_release(version, tmp_path / "old"))
    anyio.run(daemon.start)
    scenario.start(version)
    assert daemon.stop() == 0

    install(ROOT)
    anyio.run(daemon.start)
    scenario.check_copy()
    scenario.check_exec_and_stack()
    scenario.finish()


def upgrade_from(version: str, daemon: RealDaemon, tasks: dict[str, Any], running: list[str]) -> ffd.Run:
    """Submit tasks to a release, upgrade once those in `running` are ready, open the gate, and wait for the run."""
    defaults = {
        "env": {"TOP": str(Path.cwd()), **python_env("full")},
        "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
        "checkpoint": {"grace": "10m"},
    }
    install(unpack_release(version, Path("old").absolute()))
    anyio.run(daemon.start)
    run = ffd.connect(daemon.address).submit({"name": "upgrade", "defaults": defaults, "tasks": tasks})
    ready = [Path(f"{name}.ready") for name in running]
    eventually(lambda: all(path.exists() for path in ready), what="the tasks", timeout_s=4 * TIMEOUT_S)
    assert daemon.stop() == 0

    install(ROOT)
    anyio.run(daemon.start)
    Path("gate").touch()
    return run.wait(5 * TIMEOUT_S, check=True)


def run_cli(daemon: RealDaemon, *arguments: str) -> bytes:
    command = [sys.executable, "-m", "ffd", "--address", daemon.address, *arguments]
    return subprocess.check_output(command, timeout=TIMEOUT_S)


def failed_attempts(daemon: RealDaemon) -> list[tuple[str, int, str, str]]:
    """Return the task, the number, and the cause's kind and reason of each attempt that did not succeed."""
    events = map(json.loads, run_cli(daemon, "events", "upgrade", "--export").splitlines())
    return sorted(
        (event["task"], event["attempt"], cause["kind"], cause["reason"])
        for event in events
        if event["type"] == "attempt.ended" and (cause := event["data"].get("cause"))
    )


@pytest.mark.full
@for_live_upgrades()
def test_old_tasks_deliver_their_results_or_finish_stopping(daemon: RealDaemon, version: str) -> None:
    tasks = yaml.safe_load(RESULT_TASKS)
    tasks["silent"] = {"run": STOPPING, "timeout": {"idle": "10s"}, "retry": 1}
    tasks["stalled"] = {"run": STOPPING, "timeout": {"step": "2s"}, "retry": 1}
    run = upgrade_from(version, daemon, tasks, ["train", "silent", "stalled"])

    outputs = run["train"].outputs
    assert [outputs[name] for name in ("version", "attempt", "loss", "loss_min")] == [version, 1, 0.5, 0.25]
    for name, content in (("model", b"model of rows\n"), ("report", b"report\n")):
        assert (outputs[name]["size"], outputs[name]["sha256"]) == (len(content), sha256(content).hexdigest())
    assert run["after"].outputs == {"text": "model of rows, report"}
    assert failed_attempts(daemon) == [("silent", 1, "timeout", "idle"), ("stalled", 1, "timeout", "step")]
    assert run.doubts == []


@pytest.mark.full  # A new daemon gives tasks 90 seconds to reconnect before these timeouts can stop them.
@for_live_upgrades()
def test_old_tasks_that_hang_after_the_upgrade_are_stopped(daemon: RealDaemon, version: str) -> None:
    draft = {"path": "$FFD_TASK.draft", "store_on_failure": True}
    common = {"run": HANGING, "artifacts": {"draft": draft}, "allow_failure": True}
    tasks = {
        "silent": {**common, "timeout": {"idle": "30s"}, "env": {"HUNG": ""}},
        "stalled": {**common, "timeout": {"step": "30s"}, "env": {"HUNG": "waiting\n"}},
    }
    upgrade_from(version, daemon, tasks, list(tasks))

    assert failed_attempts(daemon) == [("silent", 1, "timeout", "idle"), ("stalled", 1, "timeout", "step")]
    for name in tasks:
        run_cli(daemon, "artifact", "get", f"upgrade/{name}", "draft", f"{name}.fetched")
        assert Path(f"{name}.fetched").read_text() == "partial\n"


@pytest.mark.parametrize("template", ["credentials.yaml", "policy.yaml"])
def test_the_charts_jobs_start(template: str) -> None:
    [module] = re.findall(r'"-m" "(ffd\.plugins[\w.]+)"', (ROOT / "config/helm/ffd/templates" / template).read_text())
    assert b"usage:" in subprocess.check_output([sys.executable, "-m", module, "--help"], cwd=ROOT)


@pytest.mark.full
def test_running_tasks_do_not_load_an_incompatible_sdk(daemon: RealDaemon) -> None:
    install(ROOT)
    anyio.run(daemon.start)
    run = submit(daemon)
    wait_until_started(run)
    assert daemon.stop() == 0

    for path in Path("site/ffd/sdk").rglob("*.py"):
        path.write_text("raise RuntimeError('incompatible SDK')\n")
    anyio.run(daemon.start)
    later = ffd.connect(daemon.address).submit({"name": "later", "tasks": {"a": {"call": "os:getpid"}}})
    with pytest.raises(ffd.RunFailed, match="incompatible SDK"):
        later.wait(TIMEOUT_S, check=True)
    assert len(list(daemon.state.glob("runs/sdk-*"))) == 2
    finish(run)


def test_a_running_task_checks_its_artifacts_without_the_installation(daemon: RealDaemon) -> None:
    """An upgrade to another Python version deletes the installed files."""
    Path("model").write_text("from an earlier run")
    task = {"run": ": > ready; until [ -e gate ]; do sleep 0.05; done", "artifacts": {"model": {"path": "model"}}}
    install(ROOT)
    anyio.run(daemon.start)
    run = ffd.connect(daemon.address).submit({"name": "upgrade", "tasks": {"a": task}})
    eventually(Path("ready").exists)
    assert daemon.stop() == 0

    Path("site").rename("moved")
    Path("gate").touch()
    eventually(lambda: any("exit" in path.read_text() for path in daemon.state.glob("runs/live/*")), what="the exit")
    Path("moved").rename("site")
    anyio.run(daemon.start)
    [doubt] = run.wait(TIMEOUT_S).doubts
    assert "the task did not change it" in doubt


@pytest.mark.usefixtures("daemon")
def test_the_whole_sdk_remains_importable_after_an_uninstall() -> None:
    """Fail if the SDK imports a module of ffd that `ffd.sdk.pinning` does not list."""
    install(ROOT)
    modules = [
        each.name for each in pkgutil.walk_packages([f"{ROOT}/ffd/sdk"], "ffd.sdk.") if each.name != "ffd.sdk.start"
    ]
    program = f"import shutil, ffd.sdk; shutil.rmtree('site'); import ffd.aio, {', '.join(modules)}"
    subprocess.run([sys.executable, "-W", "error", "-c", program], check=True, timeout=TIMEOUT_S)


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_old_distribution", [False, True])
def test_doctor_warns_if_both_distributions_are_installed(daemon: RealDaemon, has_old_distribution: bool) -> None:
    install(ROOT)
    if has_old_distribution:
        Path("site/ffd-0.1.0.dist-info").mkdir()
        Path("site/ffd-0.1.0.dist-info/METADATA").write_text("Name: ffd\nVersion: 0.1.0\n")
    command = [sys.executable, "-m", "ffd.cli.main", "doctor", "--address", daemon.address, "-o", "jsonl"]
    output = subprocess.run(command, capture_output=True, check=False, timeout=TIMEOUT_S).stdout
    findings = {finding["check"]: finding for finding in map(json.loads, output.splitlines())}
    assert "python" in findings
    assert ("packages" in findings) == has_old_distribution
    if has_old_distribution:
        assert findings["packages"]["verdict"] == "warn"
        assert "--force-reinstall" in findings["packages"]["hint"]
