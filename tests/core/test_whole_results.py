"""A task's result is whole, or the task fails with its artifacts kept and without an automatic retry."""

import itertools
import json

import pytest
from msgspec.structs import replace

from ffd.core import reports
from ffd.core.commands import Retry
from ffd.core.events import AttemptLaunching, WorkflowEnded
from ffd.core.model import AttemptId, Doubt
from ffd.plugins.runtime.exit_report import read_outputs
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

ATTEMPT = AttemptId(1, "t", 0, 1)
DIGEST = "a" * 64
MODEL = {"uri": f"ffd://default/{DIGEST}", "size": 3, "sha256": DIGEST}
LIMIT_BYTES = 1 << 20


def started(fields, others="", rules=None):
    """Start the task `t`, beside one that keeps the run in memory."""
    spec = from_yaml(f"tasks: {{t: {{run: a, retry: 2, {fields}}}, hold: {{run: b}}, {others}}}")
    cluster = Cluster(nodes(), lambda *_: Behaviour(run_ms=10**9))
    cluster.send(submit(replace(spec, rules=rules or spec.rules)))
    cluster.run(for_ms=500)
    return cluster


def item_of(cluster):
    return cluster.state.workflows[1].tasks["t"].items[0]


def exit_with_file(cluster, path, text):
    path.write_text(text)
    found = read_outputs(str(path), LIMIT_BYTES)
    fields = {"output_fault": found.fault, "outputs_are_json": found.are_json, "artifact_warnings": found.warnings}
    cluster.send(reports.ReplicaExited(ATTEMPT, 0, 0, outputs=found.pairs, **fields))
    cluster.run(for_ms=3_600_000)
    return item_of(cluster)


LARGE = json.dumps(list(range(200_000)))
LOST = {
    "wrong type": ("loss=tensor(0.3)\npreds=1", "output loss is declared as float"),
    "empty": ("loss=\npreds=1", "output loss is declared as float"),
    "large": (f"loss=0.3\npreds={LARGE}", 'pass large values as artifacts; its other outputs were {"loss":0.3}'),
    "malformed": ("loss: 0.3\npreds=1", "so there is no value for loss"),
    "cut off": ('{"loss": 0.3, "preds": [1', "not a valid JSON object"),
    "from the SDK": ("loss=1\nFFD_ARTIFACT_discarded=+discarded preds an array", "preds was discarded: an array"),
    "among undeclared": ("".join(f"x{n}=1\n" for n in range(100)) + "loss=a", "output loss is declared as float"),
}
WHOLE = {
    "unset": ("", {}),
    "NaN": ('loss=nan\npreds=[1, NaN, "NaN"]', {"preds": [1, None, "NaN"]}),
    "NaN in an object": ('{"loss": NaN, "preds": {"a": -Infinity, "b": 1}}', {"preds": {"a": None, "b": 1}}),
    "corrected": ("loss=a\nloss=1", {"loss": 1.0}),
    "stray line": ("done\nloss=1\npreds=2", {"loss": 1.0, "preds": 2}),
    "undeclared and large": (f"loss=1\nother={LARGE}", {"loss": 1.0}),
    "set very often": ("loss=0.123456789\n" * 70_000 + "loss=1", {"loss": 1.0}),
}
OUTPUTS = "outputs: {loss: float, preds: json}"


@pytest.mark.parametrize("case", LOST)
def test_a_lost_output_fails_the_task_once(case, tmp_path):
    text, message = LOST[case]
    item = exit_with_file(started(OUTPUTS), tmp_path / "output", text)
    assert (item.state, item.number, item.cause.kind) == ("failed", 1, "output")
    assert message in item.cause.message


@pytest.mark.parametrize("case", WHOLE)
def test_other_slips_are_only_warnings(case, tmp_path):
    text, outputs = WHOLE[case]
    item = exit_with_file(started(OUTPUTS), tmp_path / "output", text)
    assert (item.state, item.outputs or {}) == ("succeeded", outputs)
    assert item.warnings


@pytest.mark.parametrize(("fields", "rules"), [("", 2), (", accept_doubts: [discarded_output]", None)])
def test_a_stored_run_or_an_accepting_task_still_succeeds(fields, rules, tmp_path):
    assert exit_with_file(started(OUTPUTS + fields, rules=rules), tmp_path / "output", "loss=a").state == "succeeded"


def test_the_stored_files_of_a_lost_result_are_kept():
    cluster = started("outputs: {loss: float, parts: json}, artifacts: {model: {path: m, store: true}}")
    cluster.send(reports.OutputsReported(ATTEMPT, {"loss": "low"}))
    outputs = (("model", MODEL), ("parts", [MODEL | {"uri": MODEL["uri"] + "#a.txt"}]))
    cluster.send(reports.ReplicaExited(ATTEMPT, 0, 0, outputs=outputs, outputs_are_json=True))
    item = item_of(cluster)
    assert item.state == "failed"
    assert {each.name: each.uri for each in item.failure_artifacts} == dict.fromkeys(("model", "parts_0"), MODEL["uri"])


def test_nan_replaces_an_earlier_value():
    cluster = started("outputs: {loss: float}")
    cluster.send(*(reports.OutputsReported(ATTEMPT, {"loss": loss}) for loss in (0.3, "nan")))
    cluster.send(reports.ReplicaExited(ATTEMPT, 0, 0))
    assert (item_of(cluster).state, item_of(cluster).outputs) == ("succeeded", {})


def test_the_lowest_rank_wins_in_any_order():
    messages = [
        reports.OutputsReported(ATTEMPT, {"acc": 0.0}),
        reports.OutputsReported(ATTEMPT, {"acc": "invalid", "own": 1.0}, process=1),
        reports.OutputsReported(ATTEMPT, {"acc": 2.0, "own": 2.0}, rank=1),
        reports.ReplicaExited(ATTEMPT, 2, 0, outputs=(("acc", "3"), ("own", "3"), ("last", "3"))),
    ]
    for order in itertools.permutations(messages):
        cluster = started("gang: 3, outputs: {acc: float, own: float, last: float}")
        cluster.send(*order, *(reports.ReplicaExited(ATTEMPT, rank, 0) for rank in (0, 1)))
        assert (item_of(cluster).outputs, item_of(cluster).warnings or {}) == ({"acc": 0, "own": 1, "last": 3}, {})


@pytest.mark.parametrize(
    ("fields", "others", "state"),
    [
        ("", "next: {run: c, needs: [t]}", "failed"),
        ("", "", "succeeded"),
        ("accept_doubts: [unfollowed_job]", "next: {run: c, needs: [t]}", "succeeded"),
    ],
)
def test_a_job_that_left_its_work_to_another_fails_if_a_task_needs_it(fields, others, state):
    cluster = started(fields, others)
    cluster.send(reports.ReplicaExited(ATTEMPT, 0, 0, doubts=(Doubt("unfollowed_job", "job 7"),)))
    assert item_of(cluster).state == state


TRIAL = "run: a, outputs: {loss: float}"


@pytest.mark.parametrize("trial", [TRIAL, f"use: {{tasks: {{fit: {{{TRIAL}}}}}}}"], ids=["items", "copies"])
@pytest.mark.parametrize(
    ("losses", "state"), [([None, None], "failed"), (["nan", None], "failed"), (["nan", "1"], "succeeded")]
)
def test_a_ranking_without_any_value_fails(trial, losses, state):
    def behave(attempt, rank):
        loss = losses[attempt.item == 1 or "_1__" in attempt.task]
        return Behaviour(outputs={"loss": loss} if loss else {})

    cluster = Cluster(nodes(), behave)
    cluster.send(submit(from_yaml(f"labels: {{ffd-minimize: t.loss}}\ntasks: {{t: {{foreach: [1, 2], {trial}}}}}")))
    row = cluster.state.workflows[1].row
    cluster.run()
    assert (row.state, len(cluster.of(AttemptLaunching))) == (state, 2)
    if state == "failed":
        cluster.send(Retry(workflow=1))
        cluster.run()
        assert cluster.of(WorkflowEnded)[-1].state == "failed"
