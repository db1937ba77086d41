"""Test that the warnings about other tools' habits reach the user, and agree with what tasks really get."""

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.doc_pages import PageRunner
from support.e2e.harness import RealDaemon
from support.e2e.launcher_scenario import RAY_GANG, WAIT_S, submit

import ffd
from ffd.api.submit.capability_warnings import capability_warnings
from ffd.compiler.source import compile_source
from ffd.plugins.ports import Capabilities

pytestmark = pytest.mark.slow

MINE = "77"  # The SDK needs a number in WORLD_SIZE.
# The variables that ffd does not replace, although their names are close to those that it does.
KEPT = ("PYTHONUNBUFFERED", "TORCH_ELASTIC_SHUTDOWN_TIMEOUT", "RAY_AUTH_TOKEN", "RAY_DEDUP_LOGS", "GROUP_RANK")
PRINT_ENV = 'python3 -c \'import json, os; print("env=" + json.dumps(dict(os.environ)))\' >> "$FFD_OUTPUT"'
SHAPES: dict[str, dict[str, Any]] = {
    "plain": {},
    "gpus": {"resources": {"gpus": 2}},
    "single": {"gang": 1},
    "gang": {"gang": 2, "resources": {"gpus": 1}},
    "gang_gpus": {"gang": 2, "resources": {"gpus": 2}},
    "ray": {"gang": RAY_GANG},
    "role": {"roles": {"only": {}}},
    "role_gpus": {"roles": {"only": {"resources": {"gpus": 2}}}},
}


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ffd.Daemon]:
    daemon = RealDaemon(tmp_path_factory.mktemp("s"), "--pretend", "2x8:H100")
    anyio.run(daemon.start)
    try:
        yield ffd.connect(daemon.address)
    finally:
        daemon.stop()


def tasks_with(env: dict[str, str]) -> dict[str, Any]:
    """Return a task of each shape that has `env`, and returns the environment of its first replica."""
    program = {"run": f'[ "$FFD_RANK" != 0 ] || {PRINT_ENV}'}
    tasks = {}
    for name, shape in SHAPES.items():
        fields = {**shape, **program}
        if "roles" in shape:
            fields = {"roles": {"only": {**shape["roles"]["only"], **program}}}
        tasks[name] = {**fields, "env": env, "outputs": {"env": "json"}}
    return tasks


def environments(client: ffd.Daemon, project: Path, env: dict[str, str]) -> dict[str, dict[str, str]]:
    run = submit(client, project, "env", tasks_with(env)).wait(WAIT_S)
    assert run.state == "succeeded", run.logs()
    return {name: run[name].outputs["env"] for name in SHAPES}


@pytest.mark.full
def test_exactly_the_overridden_variables_get_a_warning(client: ffd.Daemon, tmp_path: Path) -> None:
    """Set every variable that any of the tasks gets in addition to those of a plain task, and see which survive."""
    given = environments(client, tmp_path, {})
    names = {name for env in given.values() for name in env} - set(given["plain"])
    env = dict.fromkeys((name for name in (*names, *KEPT) if not name.startswith("FFD_")), MINE)
    env.pop("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER")  # It is replaced only if the cluster is on the loopback address.
    assert {"WORLD_SIZE", "RANK", "PET_NNODES", "RAY_ADDRESS", "CUDA_VISIBLE_DEVICES"} <= set(env)

    for name, actual in environments(client, tmp_path, env).items():
        compiled = compile_source(json.dumps({"tasks": {name: tasks_with(env)[name]}}).encode())
        assert compiled.spec is not None
        warned = {warning.path.rpartition(".")[2] for warning in compiled.warnings}
        of_runtime = "\n".join(capability_warnings(compiled.spec, Capabilities(inherits_env=True)))
        warned.update(re.findall(r"(\w+) in `env` is ignored", of_runtime))
        assert warned == {variable for variable in env if actual.get(variable) != MINE}, name


PAGE = """
```yaml file=habits.yaml
tasks:
  train:
    gang: 1
    resources: {gpus: 2}
    env: {NNODES: 5}
    run: echo --nnodes=$WORLD_SIZE; bash job.sh
  pinned: {resources: {gpus: 1}, env: {CUDA_VISIBLE_DEVICES: 7}, run: "true"}
```
```python file=habits.py
import ffd

@ffd.workflow
def habits():
    ffd.step("train", gang=1, env={"NNODES": 5}, run="true")

if __name__ == "__main__":
    habits.execute()
```
"""
FROM_YAML = ("sets NNODES itself", "train.run: $WORLD_SIZE is used")
FROM_DAEMON = ("in job.sh, which `train` runs", "CUDA_VISIBLE_DEVICES in `env` is ignored")
FROM_PYTHON = ("habits.py:5: task `train`, argument `env.NNODES`",)
COMMANDS = {
    "ffd lint habits.yaml": FROM_YAML,
    "ffd run habits.yaml": FROM_YAML + FROM_DAEMON,
    "ffd submit habits.yaml": FROM_YAML + FROM_DAEMON,
    "ffd lint habits.py": FROM_PYTHON,
    "ffd run habits.py": FROM_PYTHON,
    "ffd submit habits.py": FROM_PYTHON,
    "python habits.py": FROM_PYTHON,
}


@pytest.mark.full
def test_the_warnings_reach_every_command_and_add_no_doubt(tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)
    (tmp_path / "work/job.sh").write_text("echo_arguments() { :; }\necho_arguments --nnodes=$WORLD_SIZE\n")
    try:
        runner.run(PAGE + "```console\n$ ffd daemon run --pretend 1x8:H100 &\n```\n")
        for command, texts in COMMANDS.items():
            runner.warnings.clear()
            runner.run(f"```console\n$ {command}\n```\n")
            counts = {text: sum(text in line for line in runner.warnings) for text in texts}
            assert counts == dict.fromkeys(texts, 1), (command, runner.warnings)
        runner.check_doubts()
    finally:
        runner.close()


@pytest.mark.full
@pytest.mark.parametrize("command", ["lint", "run", "submit"])
def test_a_foreign_file_exits_like_any_invalid_one(tmp_path: Path, command: str) -> None:
    runner = PageRunner(tmp_path)
    (tmp_path / "work/job.yaml").write_text("apiVersion: v1\nkind: Service\n---\napiVersion: batch/v1\nkind: Job\n")
    expected = "...this is a Kubernetes manifest (Service, Job), not an ffd workflow\n...ffd docs from-kubernetes..."
    try:
        runner.run(f"```console exit=3\n$ ffd daemon run &\n$ ffd {command} job.yaml\n{expected}\n```\n")
    finally:
        runner.close()


MISTAKES = """
```yaml file=cut.yaml
tasks:
  train:
    run: |
      touch ran
        --epochs 3
```
```yaml file=syntax.yaml
tasks:
  train:
    run: touch ran; if true; then
```
```python file=state.py
import ffd

@ffd.workflow
def state():
    train = ffd.step("train", run="touch ran")
    ffd.step("publish", when=train.state != "Failed", needs={"train": "not-failed"}, run="true")
```
```console
$ ffd daemon run &
```
"""
REFUSALS = {
    "cut.yaml": "...cut.yaml:5:9: tasks.train.run: `--epochs` starts a new command...",
    "syntax.yaml": "...has a `run` script that has a syntax error in line 2...",
    "state.py": "...state.py:6: task `publish`, argument `when`: `tasks.train.state` is never `Failed`...",
}


def test_every_command_refuses_a_certain_mistake(tmp_path: Path) -> None:
    runner = PageRunner(tmp_path)
    try:
        runner.run(MISTAKES)
        for file, expected in REFUSALS.items():
            for command in ("lint", "run", "submit --dry-run", "schedule set s --cron @daily"):
                runner.run(f"```console exit=3\n$ ffd {command} {file}\n{expected}\n```\n")
    finally:
        runner.close()
    assert not (tmp_path / "work/ran").exists()


def test_a_bare_wait_fails_with_its_job_and_a_closed_pipe_is_explained(client: ffd.Daemon, tmp_path: Path) -> None:
    tasks = {
        "fails": {"run": "(exit 3) &\nsleep 0.1 &\nwait"},
        "role": {"roles": {"only": {"run": "(exit 3) & wait"}}},
        "kills": {"run": "sleep 600 & sleep 0.1; kill $!; wait"},
        "pipe": {"run": "yes | head -1"},
    }
    run = submit(client, tmp_path, "waits", tasks).wait(WAIT_S)
    assert [name for name in tasks if run[name].state == "succeeded"] == ["kills"]
    assert "the background job of line 1 failed with exit code 3" in run["fails"].logs()
    assert "closed a pipe early" in str(run["pipe"].why())
