"""Use `ffd restart` as the owner of a pipeline would, on any runtime with two nodes.

Rank 0 of `train` appends its version and learning rate to its checkpoint when it is stopped. The result therefore shows
what each attempt ran, and that each had its grace period and the checkpoints of the earlier ones.
"""

import json
import re
from collections.abc import Callable
from pathlib import Path
from subprocess import CompletedProcess
from typing import Any

from support.waiting import eventually

TRAIN = """
if [ $1 = 0 ]; then [ $FFD_RANK != 0 ] || echo "history=$(xargs <out/history)" >$FFD_OUTPUT; exit; fi
trap '[ $FFD_RANK != 0 ] || echo "$(cat version):$1" >>out/history; exit 0' TERM
echo "training $FFD_ATTEMPT.$FFD_RANK"
while :; do sleep 1 & wait; done
"""


def write_project(project: Path, **fields: Any) -> Path:
    """Write the code and return the workflow file. Every task gets `fields`."""
    train = {"command": ["sh", "train.sh", "${{ params.lr }}"], "gang": "${{ params.size }}"}
    tasks = {
        "prepare": {"run": "true"},
        "train": {**train, "needs": ["prepare"], "checkpoint": {"path": "out"}, "outputs": {"history": "string"}},
        "evaluate": {"run": 'echo "$(cat version) saw ${{ tasks.train.outputs.history }}."'},
    }
    tasks = {name: task | fields for name, task in tasks.items()}
    workflow = {"name": project.name, "code": ".", "params": {"lr": {"type": "int"}, "size": 2}, "tasks": tasks}
    project.mkdir()
    for name, text in {"flow.json": json.dumps(workflow), "train.sh": TRAIN, "version": "v1"}.items():
        (project / name).write_text(text)
    return project / "flow.json"


def check_restarts(
    run: Callable[..., CompletedProcess[str]],
    project: Path,
    crash: Callable[[], object],
    path_of: Callable[[str], Path] = Path,
    **fields: Any,
) -> None:
    """Run the scenario. `crash` kills and starts the daemon, and `path_of` finds a location that ffd has printed."""

    def ffd(*arguments: object, fails: bool = False) -> str:
        result = run(*arguments)
        assert bool(result.returncode) == fails and "Traceback" not in result.stderr, result
        return result.stdout + result.stderr

    def wait_for(attempt: int) -> None:
        eventually(lambda: run("logs", task).stdout, lambda log: f"training {attempt}.0" in log, timeout_s=180)

    name, task, file = project.name, f"{project.name}/train", write_project(project, **fields)
    ffd("submit", file, "-p", "lr=1")
    wait_for(1)
    assert "lr" in ffd("restart", task, "--with", file, "-p", "lr=fast", fails=True)
    (project / "version").write_text("v2")
    assert "the results of prepare" in ffd("restart", task, "--with", file, "-p", "lr=2")
    crash()
    wait_for(2)
    first, second = json.loads(ffd("describe", f"{task}[0]", "-o", "json"))["item"]["attempts"]
    assert sorted(first["nodes"]) == sorted(second["nodes"]) and first["code"] != second["code"]
    assert re.search(rf"1 +{first['code'][:12]} .*lr=1.*\n +2 +{second['code'][:12]} .*lr=2", ffd("describe", task))
    ffd("restart", name, "--with", file, "-p", "size=1")
    wait_for(3)

    # A scripted retry starts over. Its advice must lead back to the old checkpoints.
    ffd("cancel", name)
    ffd("wait", name, fails=True)
    assert f" retry {name}.1" in ffd("restart", task, fails=True)
    advice = ffd("retry", name, "--with", file, "-p", "lr=3", "--yes")
    old, pause, resume = re.search("stay in (.+?); .*`ffd (restart .+?)`.*`ffd (resume .+?)`", advice).groups()
    wait_for(4)
    new = path_of(re.search("checkpoints: (.+)", ffd(*pause.split(), "--with", file, "-p", "lr=0"))[1])
    assert (new / "history").read_text() == "v2:3\n"
    (path_of(old) / "history").replace(new / "history")
    ffd(*resume.split())
    ffd("wait", name)
    assert "v2 saw v1:1 v2:2 v2:2." in ffd("logs", f"{name}/evaluate")
    ffd("code", "get", f"{task}#1", project.with_name("first"))
    assert (project.with_name("first") / "version").read_text() == "v1"
