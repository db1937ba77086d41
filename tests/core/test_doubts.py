"""Test that a doubt lasts exactly as long as the result that it concerns, and is announced once."""

from random import Random

import pytest

from ffd.core import events as ev
from ffd.core import reports
from ffd.core.commands import Retry
from ffd.core.model import AttemptId, Doubt
from ffd.core.workflow.attention import nan_warning
from ffd.core.workflow.doubts import MAX_ITEMS_COUNT, new_doubt
from ffd.plugins.runtime.exit_report import parse_outputs
from ffd.portable.report_lines import Doubt as DoubtLine
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.workflows import item_pages, task_pages, workflow_page

pytestmark = pytest.mark.safety

DOUBT = new_doubt("nan", "look at this")
HOLD = "hold: {run: wait}"  # keeps the workflow in memory, where the tests can see it
LONG = {"hold": Behaviour(run_ms=10**9)}


def started(text, script=None, **fields):
    cluster = Cluster(nodes(), LONG | (script or {}))
    cluster.send(submit(from_yaml(text), **fields))
    cluster.run(for_ms=500)
    return cluster


def doubts(cluster, workflow=1):
    cluster.restart()
    return [(doubt.task, doubt.items) for doubt in workflow_page(cluster.state, workflow).doubts]


def find(cluster, task, item=0, number=1, workflow=1):
    cluster.send(reports.DoubtFound(AttemptId(workflow, task, item, number), DOUBT))


def test_a_doubt_outlasts_its_task_and_is_shown_for_its_run_task_and_item():
    cluster = started(f"tasks: {{t: {{run: a, foreach: range(3)}}, {HOLD}}}")
    find(cluster, "t", item=1)
    cluster.run(for_ms=5_000)
    cluster.restart()
    assert workflow_page(cluster.state, 1).warning == "t[1]: look at this"
    assert [task.warning for task in task_pages(cluster.state, 1)] == ["look at this", ""]
    assert [item.warning for item in item_pages(cluster.state, 1, "t")] == ["", "look at this", ""]
    live = cluster.state.workflows[1]
    assert live.warnings() == live.warnings("t", 1) == ["t[1]: look at this"]
    assert live.warnings("t", 0) == live.warnings("hold") == []


def test_a_large_sweep_has_one_doubt_and_one_announcement():
    count = MAX_ITEMS_COUNT + 5
    cluster = started(f"tasks: {{t: {{run: a, foreach: range({count})}}, {HOLD}}}")
    for item in range(count):
        find(cluster, "t", item, number=cluster.state.workflows[1].tasks["t"].items[item].number)
    assert doubts(cluster) == [("t", ())]
    assert len(cluster.of(ev.DoubtRaised)) == 1


def test_stale_reports_and_unknown_kinds_are_ignored():
    cluster = started(f"tasks: {{t: {{run: a}}, {HOLD}}}")
    find(cluster, "t", number=2)
    find(cluster, "t", workflow=9)
    cluster.send(reports.DoubtFound(AttemptId(1, "t", 0, 1), Doubt("made_up", "text")))
    assert doubts(cluster) == []


@pytest.mark.parametrize("seed", range(20))
def test_a_retry_ends_the_doubts_of_exactly_the_items_that_run_again(seed):
    random = Random(seed)
    failing = {0, *random.sample(range(6), 2)}
    doubted = set(random.sample(range(6), 3))
    script = {f"t[{item}]#1": Behaviour(exit_code=1) for item in failing}
    cluster = started("fail_fast: false\ntasks: {t: {run: a, foreach: range(6)}}", script)
    for item in doubted:
        find(cluster, "t", item)
    cluster.run()
    cluster.send(Retry(workflow=1))
    kept = tuple(sorted(doubted - failing))
    assert doubts(cluster) == ([("t", kept)] if kept else [])


def test_a_doubt_about_the_submission_ends_only_when_its_task_runs_from_a_new_file():
    text = "tasks: {kept: {run: a}, bad: {run: b, needs: [kept]}}"
    found = tuple(new_doubt("nan", "look at this", task) for task in ("kept", "bad", ""))
    cluster = started(text, {"bad": Behaviour(exit_code=1)}, doubts=found)
    cluster.run()
    cluster.send(Retry(workflow=1))
    assert doubts(cluster) == [("kept", ()), ("bad", ()), ("", ())]
    cluster.run()
    cluster.send(Retry(workflow=1, mended=from_yaml(text.replace("run: b", "run: c")), may_lose=True))
    assert doubts(cluster) == [("kept", ()), ("", ())]
    cluster.run()
    cluster.send(Retry(workflow=1, mended=from_yaml(text), may_lose=True, doubts=found[1:2]))
    assert doubts(cluster) == [("kept", ()), ("", ()), ("bad", ())]


@pytest.mark.parametrize(
    "report",
    [
        reports.DoubtFound(AttemptId(1, "t", 0, 1), DOUBT),
        reports.AttentionChecked(AttemptId(1, "t", 0, 1), "nan", nan_warning("loss", 5)),
    ],
)
def test_a_cached_result_takes_its_doubt_to_the_next_run(report):
    text = f"tasks: {{t: {{run: a, cache: true}}, {HOLD}}}"
    cluster = started(text)
    cluster.send(report)
    cluster.run(for_ms=5_000)
    cluster.restart()
    cluster.send(submit(from_yaml(text)))
    cluster.run(for_ms=500)
    assert task_pages(cluster.state, 2)[0].reused_from
    assert doubts(cluster, workflow=2) == [("t", ())]


@pytest.mark.parametrize("outputs", ["score=1\n", '{"score": "1"}'])
@pytest.mark.parametrize("exit_code", [0, 1])
def test_a_wrapper_raises_a_doubt_through_the_output_file_of_a_successful_replica(outputs, exit_code):
    parsed = parse_outputs(f"{outputs}\n{DoubtLine('nan', 'two' + chr(10) + 'lines').line()}\n".encode())
    assert (parsed.pairs, parsed.fault, parsed.doubts) == ((("score", "1"),), "", (Doubt("nan", "two lines"),))
    cluster = started(f"fail_fast: false\ntasks: {{t: {{run: a}}, {HOLD}}}")
    cluster.send(reports.ReplicaExited(AttemptId(1, "t", 0, 1), 0, exit_code, doubts=parsed.doubts))
    assert doubts(cluster) == ([] if exit_code else [("t", ())])
