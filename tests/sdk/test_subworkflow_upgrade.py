"""Test that the Python sub-workflows that version 0.4.0 ran correctly keep their tasks and their cache keys.

To write `subworkflows_8bff57c.json`, run this file as a script with that release.
"""

import hashlib
import itertools
import json
import runpy
import tempfile
from pathlib import Path

import msgspec
import pytest

from ffd.core import events as ev
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

RECORDED = Path(__file__).with_name("subworkflows_8bff57c.json")
FLOW = """
import typing, ffd
class Fit(typing.TypedDict):
    loss: float
@ffd.task
def choose() -> float: ...
@ffd.task(cache=True, artifacts={{"model": {{"path": "model"}}}})
def train(lr: float) -> Fit: ...
@ffd.task(cache=True)
def report(value) -> None: ...
@ffd.workflow
def trial():
    lr = choose.step()
    fit = train.step(lr)
    return {returned}
@ffd.workflow
def middle(): return ffd.step("inner", use=trial.document())
@ffd.workflow
def main():
    t = ffd.step("t", {fields})
    for number, value in enumerate([t.loss, t.result, t.model]):
        last = report.options(name=f"report{{number}}").step(value)
    return last
"""
RETURNED = ["None", "fit", "lr", "object()", "{'loss': fit.loss, 'model': fit.model, 'extra': fit.loss * 2}"]
FIELDS = ["use=trial.document()", "use=trial.document(), foreach=[1, 2]", "use=middle.document()"]
CASES = list(itertools.product(RETURNED, FIELDS))


def fingerprint(directory: Path, returned: str, fields: str) -> str:
    """Return a digest of the compiled tasks, followed by the cache keys of a run."""
    (directory / "flow.py").write_text(FLOW.format(returned=returned, fields=fields))
    document = runpy.run_path(str(directory / "flow.py"))["main"].document()
    spec = from_yaml(json.dumps(document))
    declared = {task.name: task.outputs for task in spec.tasks}

    def behave(attempt, rank):
        model = json.dumps({"uri": f"/work/{attempt.task}", "size": 1, "sha256": "a" * 64})
        values = {"result": "0.5", "loss": "0.75", "model": model}
        return Behaviour(outputs={name: values[name] for name in declared[attempt.task]})

    cluster = Cluster(nodes(2), behave)
    cluster.send(submit(spec))
    cluster.run()
    keys = sorted(event.key for event in cluster.of(ev.ResultKept))
    assert len(keys) == sum(task.cache is not None for task in spec.tasks)
    tasks = msgspec.to_builtins(spec.tasks)
    for task in tasks:
        task.pop("result_types", None)  # The join task lists `extra`, which nothing reads.
    return " ".join([hashlib.sha256(json.dumps(tasks).encode()).hexdigest()[:16], *keys])


@pytest.mark.safety
@pytest.mark.parametrize(("returned", "fields"), CASES)
def test_tasks_and_keys_are_unchanged(tmp_path, small_heap, returned, fields):
    assert fingerprint(tmp_path, returned, fields) == json.loads(RECORDED.read_text())[f"{returned}; {fields}"]


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as scratch:
        recorded = {"; ".join(case): fingerprint(Path(scratch), *case) for case in CASES}
    RECORDED.write_text(json.dumps(recorded, indent=1) + "\n")
