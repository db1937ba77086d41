"""Tests for SDK calls while the daemon is available."""

import threading
from functools import partial
from pathlib import Path

import jwt
import pytest
from grpclib.const import Status
from support.sdk.sdk_fakes import ATTEMPT, TIMEOUT_S, Daemon, Gate, Hold, Reject, Task, in_background

from ffd.errors import Refusal
from ffd.sdk.errors import Superseded
from ffd.sdk.task_api.live import HEARTBEAT_S, PROGRESS_INTERVAL_S
from ffd.sdk.values import Progress

pytestmark = pytest.mark.process


def test_set_output_returns_after_the_daemon_has_the_value(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    session.wait(session.set_output("loss", "0.25"))
    assert daemon.outputs == {"loss": 0.25}
    assert daemon.calls[0].attempt == ATTEMPT
    assert task.output_lines() == []


def test_rotated_token_file_is_reread(daemon: Daemon, task: Task, tmp_path: Path) -> None:
    """Rotating the token interrupts neither calls nor the connection."""
    daemon.start()
    first, second = (
        jwt.encode({"aud": ["ffd.task"], "number": number}, jwt.Key.from_secret("k" * 32)) for number in range(2)
    )
    path = tmp_path / "token"
    path.write_text(f"{first}\n")
    session = task.session(FFD_TOKEN="", FFD_TOKEN_FILE=str(path))
    session.wait(session.set_output("a", "1"))
    path.write_text(second)
    session.wait(session.set_output("b", "2"))
    path.unlink()  # the file can be briefly missing during rotation
    session.wait(session.set_output("c", "3"))
    assert daemon.outputs == {"a": 1, "b": 2, "c": 3}
    assert daemon.presented == [first, second, second] and daemon.connections == 1


def test_inputs_are_fetched_once(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    first = session.wait(session.inputs())
    assert session.wait(session.inputs()) is first
    assert first.outputs == {"tokenize": {"rows": [1, 2, 3], "size": 7}}
    assert first.params == {"lr": 0.1}
    assert (first.workflow, first.handle, first.checkpoint) == (42, "demo.1", "")
    assert daemon.count("GetInputs") == 1


def test_checkpoint_round_trips(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    assert session.wait(session.load_checkpoint()) is None
    assert session.wait(session.save_checkpoint('{"step":7}')) is True
    assert session.wait(session.load_checkpoint()) == {"step": 7}
    assert daemon.saved == {"step": 7}


def test_processes_that_train_together_resume_from_the_same_step(daemon: Daemon, task: Task) -> None:
    """The fastest process may save a new checkpoint before the slowest has loaded the old one."""
    daemon.restored = daemon.saved = {"step": 7}
    daemon.start()
    quick, slow = (task.session(NNODES="2", WORLD_SIZE="2", FFD_RANK=str(rank)) for rank in range(2))
    assert quick.wait(quick.load_checkpoint()) == {"step": 7}
    assert quick.wait(quick.save_checkpoint('{"step":8}')) is True
    assert slow.wait(slow.load_checkpoint()) == {"step": 7}


def test_all_ranks_load_the_same_checkpoint_after_a_torchrun_restart(daemon: Daemon, task: Task) -> None:
    daemon.start()
    env = {"NNODES": "1", "WORLD_SIZE": "2"}
    first = task.session(**env)
    assert first.wait(first.load_checkpoint()) is None
    first.wait(first.save_checkpoint('{"step":1000}'))
    quick, slow = (task.session(**env, TORCHELASTIC_RESTART_COUNT="1") for _ in range(2))
    assert quick.wait(quick.load_checkpoint()) == {"step": 1000}
    quick.wait(quick.save_checkpoint('{"step":1001}'))
    assert slow.wait(slow.load_checkpoint()) == {"step": 1000}
    restarted = task.session(**env, TORCHELASTIC_RESTART_COUNT="2")
    assert restarted.wait(restarted.load_checkpoint()) == {"step": 1001}


def test_rejected_output_raises_with_code_and_hint(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [Reject(Status.INVALID_ARGUMENT, "output", "loss is not declared", "declare it")]
    session = task.session()
    with pytest.raises(Refusal) as caught:
        session.wait(session.set_output("loss", "1"))
    assert (caught.value.code, caught.value.message, caught.value.hint) == (
        "output",
        "loss is not declared",
        "declare it",
    )
    assert task.output_lines() == []
    assert daemon.count("SetOutput") == 1


def test_rejected_checkpoint_is_not_spooled(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["SaveCheckpoint"] = [Reject(Status.RESOURCE_EXHAUSTED, "limit", "too large")]
    session = task.session()
    with pytest.raises(Refusal, match="too large"):
        session.wait(session.save_checkpoint('{"step":7}'))
    assert session.wait(session.load_checkpoint()) is None


def test_superseded_attempt_fails_all_later_calls(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    daemon.superseded = True
    assert session.stop.reason() == ""
    with pytest.raises(Superseded, match="attempt 1 is over"):
        session.wait(session.set_output("loss", "2"))
    assert session.stop.reason() == "superseded"
    daemon.superseded = False
    with pytest.raises(Superseded):
        session.wait(session.save_checkpoint("{}"))
    with pytest.raises(Superseded):
        session.progress(Progress(1, None, {}))
    assert daemon.count("SetOutput") == 2
    assert daemon.count("SaveCheckpoint") == 0
    assert task.output_lines() == []


def test_heartbeat_detects_a_superseded_attempt(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    session.wait(session.load_checkpoint())
    daemon.superseded = True
    task.clock.tick(HEARTBEAT_S)
    daemon.wait_calls("Heartbeat", 1)
    with pytest.raises(Superseded):
        session.wait(session.inputs())
    assert session.stop.reason() == "superseded"


def test_heartbeat_delivers_the_stop_reason(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.stop_reason = "preempted"
    session = task.session()
    session.listen_for_stop()
    for _ in range(2):  # the second heartbeat starts only after the first is answered
        task.clock.tick(HEARTBEAT_S)
        session.listen_for_stop()
        daemon.wait_calls("Heartbeat", 1)
    assert session.stop.reason() == "preempted"


def test_a_failed_heartbeat_is_repeated_without_a_long_poll(daemon: Daemon, task: Task) -> None:
    daemon.script["Heartbeat"] = [Reject(Status.UNAVAILABLE, "unavailable")]
    daemon.start()
    task.session().listen_for_stop()
    for _ in range(5):
        task.clock.tick(HEARTBEAT_S)
    assert [call.request for call in daemon.calls] == [(0, 50_000), (0, 0)]


def test_a_heartbeat_waits_for_a_slow_report(daemon: Daemon, task: Task) -> None:
    daemon.script["ReportProgress"] = [gate := Gate(threading.Event())]
    daemon.start()
    session = task.session()
    session.progress(Progress(1, None, {}))
    session.listen_for_stop()
    daemon.wait_calls("ReportProgress", 1)
    task.clock.tick(HEARTBEAT_S)
    session.wait(session.load_checkpoint())  # an eager heartbeat would have been sent by now
    assert daemon.count("Heartbeat") == 0
    gate.open.set()
    daemon.wait_calls("Heartbeat", 1)


def test_idle_program_sends_no_heartbeats(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()
    session.wait(session.load_checkpoint())
    for _ in range(4):
        task.clock.tick(HEARTBEAT_S)
    session.wait(session.load_checkpoint())
    task.clock.tick(HEARTBEAT_S)
    daemon.wait_calls("Heartbeat", 2)
    assert daemon.count("Heartbeat") == 2


def test_progress_never_blocks_and_sends_only_the_latest_value(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["ReportProgress"] = [Hold()]
    session = task.session()
    session.progress(Progress(0, 100, {}))
    daemon.wait_calls("ReportProgress", 1)
    for step in range(1, 50):
        session.progress(Progress(step, 100, {"loss": step / 2}))
    session.progress(Progress(50, None, {"loss": 0.5}))
    daemon.kill()
    daemon.start()
    daemon.wait_for(lambda: len(daemon.reports) == 1)
    assert daemon.reports == [(50, None, {"loss": 0.5})]


def test_new_progress_is_sent_after_the_report_in_flight(daemon: Daemon, task: Task) -> None:
    daemon.start()
    gate = Gate(threading.Event())
    daemon.script["ReportProgress"] = [gate]
    session = task.session()
    session.progress(Progress(1, None, {}))
    daemon.wait_calls("ReportProgress", 1)
    session.progress(Progress(2, None, {}))
    gate.open.set()
    daemon.wait_for(lambda: len(daemon.reports) == 2)
    assert [step for step, _, _ in daemon.reports] == [1, 2]


def test_the_last_progress_is_sent_when_the_session_ends(daemon: Daemon, task: Task) -> None:
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, 2, {}))
    daemon.wait_calls("ReportProgress", 1)
    task.clock.wait_held()
    session.progress(Progress(2, 2, {}))
    task.close()
    assert [step for step, _, _ in daemon.reports] == [1, 2]


def test_writes_from_many_threads_are_serialized(daemon: Daemon, task: Task) -> None:
    daemon.start()
    session = task.session()

    def write(name: str) -> None:
        for value in range(20):
            session.wait(session.set_output(name, str(value)))

    names = [f"out_{index}" for index in range(8)]
    for writing in [in_background(partial(write, name)) for name in names]:
        writing.result(TIMEOUT_S)
    for name in names:
        values = [call.request.get(name) for call in daemon.calls]
        assert [value for value in values if value is not None] == list(range(20))
    assert daemon.outputs == dict.fromkeys(names, 19)


def test_a_held_heartbeat_is_renewed_at_once_and_shares_its_connection_with_reports(daemon: Daemon, task: Task) -> None:
    daemon.ignored, daemon.next_report_ms = {"loss"}, 30_000
    daemon.script["Heartbeat"] = [gate := Gate(threading.Event()), Hold()]
    daemon.start()
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {"loss": 0.5}))
    task.clock.wait_held()
    session.listen_for_stop()
    task.clock.tick(HEARTBEAT_S)
    daemon.wait_calls("Heartbeat", 1)
    session.progress(Progress(2, None, {"loss": 0.5}))
    session.listen_for_stop()
    task.clock.move(50)
    task.clock.tick(PROGRESS_INTERVAL_S)
    task.clock.wait_held()
    assert len(daemon.reports) == 1
    gate.open.set()
    daemon.wait_calls("Heartbeat", 2)
    assert (daemon.reports[1:], daemon.connections) == ([(2, None, {})], 1)
