"""Tests for how the SDK delivers the points of `ffd.progress`, on both transports."""

import pytest
from grpclib.const import Status
from support.sdk.programs import run_json
from support.sdk.sdk_fakes import Daemon, DropReply, Reject, Task

from ffd.sdk.task_api.live import PROGRESS_INTERVAL_S
from ffd.sdk.values import Progress

pytestmark = pytest.mark.process


def batches(daemon: Daemon) -> list[tuple[int, list[int]]]:
    return [(call.request.number, call.request.steps) for call in daemon.calls if call.method == "RecordPoints"]


def received_steps(daemon: Daemon) -> list[int]:
    """Return the steps as a reader sees them. A batch that was in flight at exit arrives twice, with one number."""
    return [step for steps in dict(batches(daemon)).values() for step in steps]


def test_a_batch_keeps_its_number_and_contents_when_it_is_sent_again(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["RecordPoints"] = [DropReply()]
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    for step in (2, 3):
        session.progress(Progress(step, None, {"loss": 0.5}))
    task.close()
    assert batches(daemon) == [(0, [1]), (0, [1]), (1, [2, 3])]


def test_a_rejected_batch_does_not_block_later_ones(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["RecordPoints"] = [Reject(Status.INVALID_ARGUMENT, "invalid")]
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    session.progress(Progress(2, None, {"loss": 0.5}))
    task.close()
    assert batches(daemon) == [(0, [1]), (1, [2])]


def test_a_checkpoint_sends_the_points_before_it(daemon: Daemon, task: Task) -> None:
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    session.progress(Progress(2, None, {"loss": 0.5}))
    assert session.wait(session.save_checkpoint('{"step":2}'))
    assert batches(daemon) == [(0, [1]), (1, [2])]


def test_a_forked_worker_sends_its_points_when_it_ends(daemon: Daemon, task: Task) -> None:
    daemon.start()
    code = """
        import multiprocessing, ffd
        worker = multiprocessing.get_context("fork").Process(
            target=lambda: [ffd.progress(step, loss=0.5) for step in range(3_000)]
        )
        worker.start()
        worker.join()
        print(worker.exitcode)
    """
    assert run_json(code, task) == 0
    assert received_steps(daemon) == list(range(3_000))


def test_a_signal_handler_can_report_and_save_at_any_line_of_a_report(daemon: Daemon, task: Task) -> None:
    daemon.start()
    code = """
        import sys, ffd
        ffd.progress(0, loss=0.5)
        steps = [0]

        def interrupt(frame, event, argument):  # like a handler, this runs between the lines of the main thread
            if event == "line" and frame.f_code.co_name in ("progress", "add"):
                steps.append(len(steps))
                ffd.progress(steps[-1], loss=0.5)
                ffd.save_checkpoint({})
            return interrupt

        sys.settrace(interrupt)
        ffd.progress(1_000, loss=0.5)
        sys.settrace(None)
        print([*steps, 1_000])
    """
    expected = run_json(code, task)
    assert sorted(received_steps(daemon)) == expected


def test_an_ignored_process_waits_as_told_but_sends_a_new_metric_at_once(daemon: Daemon, task: Task) -> None:
    daemon.ignored, daemon.next_report_ms = {"memory"}, 60_000
    daemon.start()
    task.clock.hold()
    session = task.session()

    def report(step: int, **metrics: float) -> None:
        session.progress(Progress(step, None, dict(metrics)))
        task.clock.tick(PROGRESS_INTERVAL_S)
        task.clock.wait_held()

    session.progress(Progress(0, None, {"memory": 1.0}))
    task.clock.wait_held()
    for step in range(1, 61):
        report(step, memory=1.0)
    assert daemon.reports == [(0, None, {"memory": 1.0}), (60, None, {})]
    report(61, memory=1.0, loss=0.5)
    assert daemon.reports[2:] == [(61, None, {"loss": 0.5})]
    assert batches(daemon) == [(0, [0]), (1, [61])]


def test_a_report_delivers_the_stop_reason(daemon: Daemon, task: Task) -> None:
    daemon.stop_reason = "preempted"
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {}))
    task.clock.wait_held()
    assert session.stop.reason() == "preempted"


@pytest.mark.parametrize(("metric", "steps"), [("memory", [0]), ("loss", [0, 1])])
def test_an_ignored_process_reports_at_exit_only_if_it_has_points(
    daemon: Daemon, task: Task, metric: str, steps: list[int]
) -> None:
    daemon.ignored, daemon.next_report_ms = {"memory"}, 60_000
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(0, None, {"memory": 1.0}))
    task.clock.wait_held()
    session.progress(Progress(1, None, {metric: 1.0}))
    task.close()
    assert [step for step, _, _ in daemon.reports] == steps
