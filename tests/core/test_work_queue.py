"""Test a task's work queue in the workflow train -> infer -> merge, with simulated workers that record results."""

from random import Random
from types import SimpleNamespace

import pytest
from support import effort
from support.core.work_queue_run import NEW, Run, disturb, workflow

from ffd.core import events as ev
from ffd.core.commands import Cancel, RemoveFiles, Restart, Retry
from ffd.core.reports import CommitsLost, ReplicaExited, ValueRequested
from ffd.core.step import step
from ffd.core.workflow.retries.retry_review import review_retry
from ffd.errors import Refusal
from ffd.simulate.live import load_snapshot
from ffd.views.workflows import task_pages

pytestmark = pytest.mark.safety


def failed_run(is_durable=True, **fields):
    """Return a run in which item 0 did value 0 and failed on value 1, and item 1 did the rest."""
    run = Run(is_durable=is_durable, retry=0, **fields)
    assert [run.take(0), run.take(0)] == [0, 1]
    run.exit(0, 1)
    assert [run.finish(1), run.finish(2)] == [[2, 3, 4, 5], []]
    assert run.states()["infer"] == "failed"
    return run


@pytest.mark.parametrize(("is_durable", "again"), [(False, [0, 4, 5, 2]), (True, [4, 5, 2])])
def test_failed_value_stays_with_its_item_and_comes_last(is_durable, again):
    run = Run(is_durable=is_durable)
    assert [run.take(index) for index in (0, 1, 0, 1)] == [0, 1, 2, 3]
    run.request(0, error="failed on c")
    run.exit(0, 1)
    assert run.of(ev.AttemptEnded)[-1].cause.message == "exit code 1; failed on c"
    assert run.page().done_values_count == 1 + is_durable
    run.restart()
    assert [run.finish(index) for index in range(3)] == [again, [], []]
    assert (run.page().state, run.page().done_values_count, run.page().values_count) == ("succeeded", 6, 6)


def test_repeated_and_late_requests_change_nothing():
    run = Run()
    list(iter(lambda: run.take(0), -1))
    run.take(1)
    before = len(run.event_log)
    assert not any(run.send(*run.requests))
    assert len(run.event_log) == before
    run.exit(0, 1)
    assert run.send(run.requests[1])[0].code == "superseded"


@pytest.mark.parametrize(
    ("index", "fields", "text"),
    [
        (0, {"call": "second", "done": -1}, "already called"),
        (1, {"digest": "other"}, "other values"),
        (1, {"count": 7}, "other values"),
        (1, {"done": 3}, "no record"),
    ],
)
def test_ignored_refusal_fails_the_attempt(index, fields, text):
    run = Run(retry=0)
    list(iter(lambda: run.take(0), -1))
    assert text in run.request(index, **fields).message
    run.exit(index)
    assert run.item(index).state == "failed" and text in run.item(index).cause.message


def test_exit_with_values_left_fails_even_if_the_retry_makes_no_call():
    run = Run()
    run.take(0)
    run.finish(1)
    for _ in range(3):
        run.exit(0)
    assert run.item(0).cause.message == "exit code 0, but ffd.work_queue had 1 of 6 values left"


def test_value_that_ends_after_a_stop_request_is_repeated():
    run = Run(is_durable=True)
    assert [run.take(0), run.take(0)] == [0, 1]
    run.send(Restart(workflow=1, task="infer", item=0))
    run.take(0)
    run.exit(0)
    assert run.finish(0) == [2, 3, 4, 5, 1]


@pytest.mark.parametrize(("is_durable", "again"), [(False, [0, 1]), (True, [1])])
def test_plain_retry_continues_the_queue(is_durable, again):
    run = failed_run(is_durable)
    run.ask(Retry)
    assert run.finish(0) == again
    assert run.states()[""] == "succeeded" and not run.page().warning


CHANGES = [{"mended": workflow(retry=0), "code": NEW}, {"edited_scripts": {"infer": ("infer.py",)}}]


@pytest.mark.parametrize("change", CHANGES)
def test_retry_with_other_code_starts_over_after_consent(change):
    run = failed_run()
    assert "discard the results of infer" in run.ask(Retry, **change).message
    run.ask(Retry, may_lose=True, **change)
    assert run.finish(2) == list(range(6))


@pytest.mark.parametrize("change", CHANGES)
def test_values_of_other_code_are_kept_on_request_with_a_doubt(change):
    run = failed_run()
    run.ask(Retry, may_lose=True, keep_checkpoints=True, **change)
    assert run.finish(0) == [1]
    assert "kept 5 of the work queue's values" in run.page().warning


def test_new_upstream_result_starts_over_even_on_request():
    run = failed_run()
    run.ask(Retry, mended=run.spec, given={"model": 1}, may_lose=True, keep_checkpoints=True)
    assert run.finish(2) == list(range(6))


def test_durable_values_of_a_cancelled_task_are_not_discarded_unasked():
    run = Run(is_durable=True, checkpoint=None)
    assert [run.take(0), run.take(0)] == [0, 1]
    run.ask(Cancel)
    change = {"mended": run.spec, "given": {"prompt": 1}}
    assert "discard the results of infer" in run.ask(Retry, **change).message
    run.ask(Retry, keep_checkpoints=True, **change)
    assert run.finish(0) == [2, 3, 4, 5, 1]
    assert "before the task changed" in run.page().warning


def test_retry_after_a_refusal_starts_over_with_the_new_values():
    run = failed_run()
    run.count = 5
    run.ask(Retry)
    assert run.request(0).field == "values"
    run.exit(0, 1)
    run.ask(Retry, may_lose=True)
    assert run.finish(0) == list(range(5))


def test_retry_warns_that_it_keeps_done_values():
    live = failed_run().loaded().workflows[1]
    assert "keeps the values that are done" in str(review_retry(live, Retry(workflow=1)).warnings)
    assert "keeps the values" not in str(review_retry(live, Retry(workflow=1, **CHANGES[0])).warnings)


def test_continued_items_repeat_their_values():
    run = failed_run()
    run.ask(Retry, continue_tasks=("infer",), may_lose=True)
    assert [run.finish(index) for index in range(3)] == [[0, 1], [2, 3, 4, 5], []]


def test_values_are_repeated_after_their_files_were_removed():
    run = failed_run()
    run.ask(RemoveFiles, task="infer", items=(0,), rows=run.ledger.rows_of(1))
    run.ask(Retry)
    assert run.finish(0) == [0, 1]


@pytest.mark.parametrize("change", [{"spec": workflow(), "code": NEW}, CHANGES[1]])
def test_restart_with_other_code_starts_over_or_is_refused(change):
    run = Run(is_durable=True)
    assert [run.take(0), run.take(0)] == [0, 1]
    assert isinstance(run.ask(Restart, task="infer", item=1, **change), Refusal)
    assert "starts over" in run.ask(Restart, task="infer", **change).warnings[-1]
    assert run.finish(1) == list(range(6))
    assert "mix two versions" in run.ask(Restart, task="infer", spec=run.spec, code="c" * 64).message


def test_restore_from_a_backup_stops_the_workers():
    run = Run()
    run.take(0)
    run.send(CommitsLost(held=tuple(map(run.attempt, range(3)))))
    assert run.page().counts == {"stopping": 3}


def test_simulated_workers_succeed_without_taking_values():
    run = Run()
    run.take(0)
    state, _ = load_snapshot(SimpleNamespace(rows=run.ledger.loadable(), reservations=b""), run.limits, run.policy)
    step(state, [ReplicaExited(run.attempt(index), 0, exit_code=0) for index in range(3)], run.now_ms)
    assert task_pages(state, 1)[1].state == "succeeded"


def test_task_is_not_cached():
    run = Run()
    for index in range(3):
        run.finish(index)
    assert {event.attempt.task for event in run.of(ev.ResultKept)} == {"train", "merge"}


def test_writes_for_a_value_do_not_grow_with_the_queue():
    run, sizes = Run(count=5_000), []
    for index in range(3):
        run.take(index)
    for done in range(4_990):
        request = ValueRequested(run.attempt(done % 3), "call", "digest", run.count, done=done)
        rows = step(run.state, [request], run.now_ms).rows
        sizes.append(sum(map(len, (*rows.tasks.values(), *rows.items.values(), *rows.workflows.values()))))
    assert min(sizes) > 0 and max(sizes) <= max(sizes[:200]) + 8  # Larger counts take a few more bytes.


@effort.each_seed([*range(8), 30311814, 30311820, 30311855, 30311886, 30311894], fresh=100)
def test_task_that_succeeds_has_every_result_from_the_current_model(seed):
    random = Random(seed)
    count = random.choice([1, 7, 20, 140])
    run = Run(count, random.random() < 0.5, allow_failure=random.random() < 0.3)
    bad_value, troubles_left = random.randrange(count), 30
    for _ in range(20_000):
        if run.states()["infer"] == "succeeded":
            assert run.results == dict.fromkeys(range(count), run.version())
            run.settle()
            if not troubles_left:
                break
            bad_value = random.randrange(count)
            run.ask(Retry, mended=run.spec, given={"model": 1_000 + run.now_ms}, may_lose=True)
        elif troubles_left and (1 not in run.state.workflows or random.random() < 2 / (count + 8)):
            troubles_left -= 1
            disturb(run, random)
            if random.random() < 0.2 or not troubles_left:
                bad_value = None
        elif not run.active():
            run.ask(Retry)
        else:
            index = random.choice(run.active())
            taken = run.take(index)
            if taken == bad_value:
                run.request(index, error="bad value")
                run.exit(index, random.choice([0, 1]))  # The program may swallow the exception.
            elif taken < 0:
                run.exit(index)
    else:
        pytest.fail("the run did not succeed")
    assert run.ledger.compare(run.state) == []


@pytest.mark.parametrize(
    ("is_durable", "path", "is_lost"),
    [(True, "out", True), (False, "out", False), (True, "saved/out", False), (True, "$FFD_RUN_DIR/out", False)],
)
def test_skipped_values_are_missing_from_an_artifact_of_the_attempt(is_durable, path, is_lost):
    artifacts = {"out": {"path": path, "store": True}}
    run = Run(is_durable=is_durable, artifacts=artifacts, checkpoint={"path": "saved"}, cache=None)
    assert [run.take(0), run.take(0)] == [0, 1]
    run.exit(0, 1)
    assert not run.page().warning
    run.take(0)
    assert ("the artifact out lacks" in run.page().warning) == is_lost


@pytest.mark.parametrize("index", [0, 1])
@pytest.mark.parametrize(("is_durable", "version"), [(True, "old"), (True, "new"), (False, "new")])
def test_results_from_two_versions_of_an_input_are_in_doubt(index, is_durable, version):
    run = Run(is_durable=is_durable)
    run.request(0, inputs={"model": "old"})
    run.request(0, done=0)
    run.exit(0, 1)
    run.restart()
    run.request(index, inputs={"model": version})
    assert ("two versions of the input model" in run.page().warning) == (is_durable and version == "new")
