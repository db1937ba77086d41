"""Tests for retries and local fallbacks when the daemon is down, slow, failing or replaced."""

import asyncio
import json
import os
import threading
from concurrent.futures import CancelledError
from functools import partial
from types import SimpleNamespace

import pytest
from grpclib.const import Status
from support.sdk.sdk_fakes import TIMEOUT_S, Daemon, DropReply, Gate, Hold, Reject, Task, in_background

import ffd.aio
from ffd.errors import Refusal, Unavailable
from ffd.portable.keepalive import WAITING_NOTICE
from ffd.runner import keepalive
from ffd.sdk.errors import Superseded
from ffd.sdk.retry import FIRST_DELAY_S, MAX_DELAY_S, delays_s
from ffd.sdk.task_api.live import BARRIER_AGAIN_S, HEARTBEAT_S, Live
from ffd.sdk.values import Progress

pytestmark = [pytest.mark.process, pytest.mark.slow]

BUSY = Reject(Status.UNAVAILABLE, "unavailable", "no leader")


def test_backoff_is_exponential_capped_and_jittered() -> None:
    delays = delays_s()
    first = [next(delays) for _ in range(20)]
    longest = [min(FIRST_DELAY_S * 2**n, MAX_DELAY_S) for n in range(20)]
    assert all(top / 2 <= delay <= top for delay, top in zip(first, longest, strict=True))
    assert len({next(delays) for _ in range(20)}) == 20


def test_write_waits_for_the_daemon_to_recover(daemon: Daemon, task: Task) -> None:
    task.clock.hold()
    session = task.session()
    writing = in_background(lambda: session.wait(session.set_output("loss", "1")))
    task.clock.wait_held()
    assert not writing.done()
    daemon.start()
    task.clock.release()
    writing.result(TIMEOUT_S)
    assert daemon.outputs == {"loss": 1}
    assert task.output_lines() == []


def test_lost_reply_is_retried_with_the_same_request(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [DropReply(), DropReply()]
    daemon.script["SaveCheckpoint"] = [DropReply()]
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    session.wait(session.save_checkpoint('{"step":1}'))
    outputs = [call.request for call in daemon.calls if call.method == "SetOutput"]
    assert len(outputs) == 3
    assert outputs[0] == outputs[1] == outputs[2]
    assert daemon.count("SaveCheckpoint") == 2


@pytest.mark.parametrize(
    "error",
    [
        BUSY,
        Reject(Status.RESOURCE_EXHAUSTED, "storage_full", "disk full"),
        Reject(Status.INTERNAL, "internal", "a bug"),
        Reject(Status.UNKNOWN, "", "unknown error"),
        Reject(Status.ABORTED, "", "try again"),
    ],
)
def test_transient_errors_are_retried(daemon: Daemon, task: Task, error: Reject) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [error] * 3
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    assert daemon.count("SetOutput") == 4
    assert daemon.outputs == {"loss": 1}


def test_hung_request_times_out_and_is_retried(daemon: Daemon, task: Task) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [Hold()]
    session = task.session(try_timeout_s=0.05)
    session.wait(session.set_output("loss", "1"))
    assert daemon.outputs == {"loss": 1}


def test_output_falls_back_to_the_output_file_after_the_deadline(
    daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]
) -> None:
    session = task.session()
    before_s = task.clock.now_s()
    session.wait(session.set_output("loss", "0.5"))
    session.wait(session.set_output("name", '"a b=c"'))
    assert task.output_lines() == ["loss=0.5", "name=a b=c"]
    assert 290 < task.clock.now_s() - before_s <= 300
    stderr = capsys.readouterr().err
    assert stderr.count("writing outputs to $FFD_OUTPUT") == 1
    assert stderr.count("cannot be reached") == 1


def test_only_the_first_call_in_an_outage_waits_for_the_deadline(daemon: Daemon, task: Task) -> None:
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    slept_count = len(task.clock.slept_s)
    for value in range(10):
        session.wait(session.set_output("loss", str(value)))
    assert session.wait(session.save_checkpoint('{"step":1}')) is False
    assert len([s for s in task.clock.slept_s[slept_count:] if s != HEARTBEAT_S]) == 0
    assert task.output_lines()[-1] == "loss=9"


def test_calls_retry_again_after_an_outage_ends(daemon: Daemon, task: Task) -> None:
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    daemon.start()
    session.wait(session.set_output("loss", "2"))
    daemon.script["SetOutput"] = [BUSY, BUSY]
    session.wait(session.set_output("other", "3"))
    assert daemon.outputs == {"loss": 2, "other": 3}


def test_newer_output_overrides_the_fallback_file(daemon: Daemon, task: Task) -> None:
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    session.wait(session.set_output("lost", "1"))
    daemon.start()
    session.wait(session.set_output("loss", "2"))
    session.wait(session.set_output("other", "3"))
    assert daemon.outputs == {"loss": 2, "other": 3}
    assert task.output_lines() == ["loss=1", "lost=1", "loss=2"]


def test_set_output_overrides_a_line_written_by_the_script(daemon: Daemon, task: Task) -> None:
    daemon.start()
    with open(task.output_path, "w", encoding="utf-8") as file:
        file.write("loss=1")  # no trailing newline
    session = task.session()
    session.wait(session.set_output("loss", "2"))
    assert task.output_lines() == ["loss=1", "loss=2"]


@pytest.mark.parametrize(
    ("text", "file"),
    [
        ('"two\\nlines"', ""),
        ('"two\\u2028lines"', ""),
        ('" space"', ""),
        ("1", '{"loss": 0}\n'),
        ("1", "directory"),
        ("1", "none"),
    ],
)
def test_output_that_the_file_cannot_store_waits_for_the_daemon(
    daemon: Daemon, task: Task, text: str, file: str
) -> None:
    if file == "directory":
        os.mkdir(task.output_path)
    elif file:
        with open(task.output_path, "w", encoding="utf-8") as output:
            output.write(file)
    session = task.session(FFD_SDK_DEADLINE_S="0", FFD_OUTPUT="" if file == "none" else task.output_path)
    task.clock.hold()
    name = "other"  # an output that is not in the file
    writing = in_background(lambda: session.wait(session.set_output(name, text)))
    task.clock.wait_held()
    assert not writing.done()
    daemon.start()
    task.clock.release()
    if file == "directory":
        with pytest.raises(Refusal, match="FFD_OUTPUT cannot be read or written"):
            writing.result(TIMEOUT_S)
    else:
        writing.result(TIMEOUT_S)
    assert daemon.outputs == {name: json.loads(text)}


def test_spooled_checkpoint_is_readable_and_sent_on_reconnect(daemon: Daemon, task: Task) -> None:
    session = task.session()
    assert session.wait(session.save_checkpoint('{"step":1}')) is False
    assert session.wait(session.save_checkpoint('{"step":2}')) is False
    assert session.wait(session.load_checkpoint()) == {"step": 2}
    daemon.start()
    task.clock.tick(HEARTBEAT_S)
    daemon.wait_calls("SaveCheckpoint", 1)
    task.clock.tick(HEARTBEAT_S)
    assert daemon.saved == {"step": 2}
    assert daemon.count("SaveCheckpoint") == 1
    assert os.listdir(task.spool_dir) == []


def test_spooled_checkpoint_never_overwrites_a_newer_one(daemon: Daemon, task: Task) -> None:
    session = task.session()
    session.wait(session.save_checkpoint('{"step":1}'))
    daemon.start()
    assert session.wait(session.save_checkpoint('{"step":2}')) is True
    task.clock.tick(HEARTBEAT_S)
    session.wait(session.set_output("loss", "1"))
    task.close()
    steps = [call.request["step"] for call in daemon.calls if call.method == "SaveCheckpoint"]
    assert steps in ([2], [1, 2])  # the background thread may send step 1 as soon as the daemon starts


def test_later_process_sends_the_spooled_checkpoint(daemon: Daemon, task: Task) -> None:
    first = task.session()
    first.wait(first.save_checkpoint('{"step":1}'))
    task.close()
    second = task.session()
    assert second.wait(second.load_checkpoint()) == {"step": 1}
    daemon.start()
    task.close()
    assert daemon.saved == {"step": 1}
    assert os.listdir(task.spool_dir) == []


def test_replicas_sharing_a_spool_directory_have_separate_checkpoints(daemon: Daemon, task: Task) -> None:
    first, second = (task.session(FFD_RANK=str(rank)) for rank in range(2))
    assert first.wait(first.save_checkpoint('{"rank":0}')) is False
    assert second.wait(second.save_checkpoint('{"rank":1}')) is False
    assert first.wait(first.load_checkpoint()) == {"rank": 0}
    assert second.wait(second.load_checkpoint()) == {"rank": 1}


def test_checkpoint_stays_in_memory_without_a_spool_directory(daemon: Daemon, task: Task) -> None:
    session = task.session(FFD_SPOOL_DIR="")
    assert session.wait(session.save_checkpoint('{"step":1}')) is False
    assert session.wait(session.load_checkpoint()) == {"step": 1}
    daemon.start()
    task.close()
    assert daemon.saved == {"step": 1}


def test_unwritable_spool_directory_only_warns(daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]) -> None:
    session = task.session(FFD_SPOOL_DIR=os.path.join(os.devnull, "no directory"))
    assert session.wait(session.save_checkpoint('{"step":1}')) is False
    assert session.wait(session.save_checkpoint('{"step":2}')) is False
    assert session.wait(session.load_checkpoint()) == {"step": 2}
    assert capsys.readouterr().err.count("cannot store the checkpoint in $FFD_SPOOL_DIR") == 1
    daemon.start()
    assert session.wait(session.save_checkpoint('{"step":3}')) is True
    assert session.wait(session.load_checkpoint()) == {"step": 3}


def test_reads_raise_unavailable_after_the_deadline(daemon: Daemon, task: Task) -> None:
    session = task.session()
    with pytest.raises(Unavailable, match="cannot be reached"):
        session.wait(session.inputs())
    with pytest.raises(Unavailable, match="cannot be reached"):
        session.wait(session.load_checkpoint())


def test_outage_and_recovery_are_each_reported_once(
    daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]
) -> None:
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    session.wait(session.set_output("loss", "2"))
    daemon.start()
    session.wait(session.set_output("loss", "3"))
    lines = capsys.readouterr().err.splitlines()
    assert [line for line in lines if "the task keeps running" in line] == [lines[0]]
    assert lines[-1] == "ffd: reconnected to the daemon"


def test_closing_during_an_outage_does_not_report_recovery(
    daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]
) -> None:
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    task.close()
    assert "the task keeps running" in (stderr := capsys.readouterr().err)
    assert "reconnected" not in stderr


def test_short_outage_is_not_reported(daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [BUSY, BUSY]
    session = task.session()
    session.wait(session.set_output("loss", "1"))
    assert capsys.readouterr().err == ""


def test_standby_redirects_to_the_leader(daemon: Daemon, task: Task) -> None:
    leader = Daemon()
    try:
        daemon.start()
        leader.start()
        daemon.script["SetOutput"] = [Reject(Status.UNAVAILABLE, "unavailable", "not the leader", leader.address)]
        session = task.session()
        session.wait(session.set_output("loss", "1"))
        assert (daemon.outputs, leader.outputs) == ({}, {"loss": 1})
        leader.kill()
        session.wait(session.set_output("loss", "2"))  # falls back to the configured address
        assert daemon.outputs == {"loss": 2}
        task.close()
    finally:
        leader.close()


def test_client_returns_to_the_configured_address_if_the_leader_hangs(daemon: Daemon, task: Task) -> None:
    leader = Daemon()
    try:
        daemon.start()
        leader.start()
        daemon.script["SetOutput"] = [Reject(Status.UNAVAILABLE, "unavailable", "not the leader", leader.address)]
        leader.script["SetOutput"] = [Hold()]
        session = task.session(try_timeout_s=0.05)
        session.wait(session.set_output("loss", "1"))
        assert (daemon.outputs, leader.outputs) == ({"loss": 1}, {})
        task.close()
    finally:
        leader.close()


def test_superseded_error_ends_the_retries(daemon: Daemon, task: Task) -> None:
    task.clock.hold()
    session = task.session()
    writing = in_background(lambda: session.wait(session.set_output("loss", "1")))
    task.clock.wait_held()
    daemon.superseded = True
    daemon.start()
    task.clock.release()
    with pytest.raises(Superseded):
        writing.result(TIMEOUT_S)
    assert task.output_lines() == []


def test_latest_progress_is_retried_in_the_background(daemon: Daemon, task: Task) -> None:
    task.clock.hold()
    session = task.session()
    session.progress(Progress(1, None, {}))
    task.clock.wait_held()
    session.progress(Progress(2, None, {}))
    session.progress(Progress(3, None, {}))
    daemon.start()
    task.clock.release()
    daemon.wait_for(lambda: len(daemon.reports) == 1)
    assert daemon.reports == [(3, None, {})]


def test_close_times_out_if_the_daemon_hangs(daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str]) -> None:
    daemon.start()
    daemon.script["SetOutput"] = [Hold()]
    session = task.session()
    writing = in_background(lambda: session.wait(session.set_output("loss", "1")))
    daemon.wait_calls("SetOutput", 1)
    session._pending.put('{"step":1}')  # this checkpoint is queued behind the hung write
    session.close(0.01)
    task._sessions.clear()
    with pytest.raises(CancelledError):
        writing.result(TIMEOUT_S)
    assert "did not answer before exit" in capsys.readouterr().err


def test_barrier_name_can_be_reused(daemon: Daemon, task: Task) -> None:
    daemon.replicas = 3
    daemon.start()
    sessions = [task.session(FFD_RANK=str(rank), NNODES="3") for rank in range(3)]

    def meet(session: Live) -> None:
        session.wait(session.barrier("loaded", None))

    for use in (1, 2):
        early = [in_background(partial(meet, session)) for session in sessions[:2]]
        daemon.wait_calls("Barrier", 3 * use - 1)
        assert not any(waiting.done() for waiting in early)
        meet(sessions[2])
        for waiting in early:
            waiting.result(TIMEOUT_S)
    arrivals = [(name, rank) for rank, name in (call.request for call in daemon.calls)]
    assert sorted(arrivals[:3]) == [("loaded", 0), ("loaded", 1), ("loaded", 2)]
    assert sorted(arrivals[3:]) == [("loaded#2", 0), ("loaded#2", 1), ("loaded#2", 2)]


def test_barrier_survives_a_daemon_restart(daemon: Daemon, task: Task) -> None:
    daemon.replicas = 2
    daemon.start()
    first, second = (task.session(FFD_RANK=str(rank), FFD_SDK_DEADLINE_S="0") for rank in range(2))
    waiting = in_background(lambda: first.wait(first.barrier("loaded", None)))
    daemon.wait_calls("Barrier", 1)
    daemon.kill()
    daemon.start()
    second.wait(second.barrier("loaded", None))
    waiting.result(TIMEOUT_S)


def test_released_replica_resends_its_barrier_arrival_after_a_restart(daemon: Daemon, task: Task) -> None:
    daemon.replicas = 1
    daemon.start()
    first, second = (task.session(FFD_RANK=str(rank)) for rank in range(2))
    first.wait(first.barrier("loaded", None))
    daemon.kill()
    daemon.replicas = 2  # simulates the second replica missing the release
    daemon.start()
    waiting = in_background(lambda: second.wait(second.barrier("loaded", None)))
    daemon.wait_calls("Barrier", 2)
    first.wait(first.set_output("loss", "1"))  # makes the first replica notice the restart
    for _ in range(2):  # one of these ticks wakes the first replica
        task.clock.tick(BARRIER_AGAIN_S)
    waiting.result(TIMEOUT_S)


def test_a_barrier_gives_up_after_its_timeout(daemon: Daemon, task: Task) -> None:
    daemon.replicas = 2
    daemon.start()
    session = task.session(try_timeout_s=0.05)
    waiting = in_background(lambda: session.wait(session.barrier("loaded", 30)))
    daemon.wait_calls("Barrier", 2)
    task.clock.move(31)
    with pytest.raises(TimeoutError, match="barrier loaded: not all replicas arrived within 30 s"):
        waiting.result(TIMEOUT_S)
    daemon.kill()
    with pytest.raises(TimeoutError, match="cannot be reached"):
        session.wait(session.barrier("stored", 30))


def test_saves_without_waiting_return_in_an_outage_and_the_exit_delivers_the_last(
    daemon: Daemon, task: Task, monkeypatch: pytest.MonkeyPatch
) -> None:
    task.clock.hold()
    session = task.session()
    monkeypatch.setattr("ffd.sdk.task_api.session._session", session)
    assert ffd.save_checkpoint({"step": 1}, wait=False) is False
    assert asyncio.run(ffd.aio.save_checkpoint({"step": 2}, wait=False)) is False
    assert ffd.load_checkpoint() == {"step": 2}
    task.clock.wait_held()
    daemon.script["SaveCheckpoint"] = [BUSY] * 5
    daemon.start()
    exiting = in_background(task.close)
    daemon.wait_calls("SaveCheckpoint", 1)
    task.clock.release()
    exiting.result(TIMEOUT_S)
    assert daemon.saved == {"step": 2}
    assert os.listdir(task.spool_dir) == []


def test_the_exit_waits_for_a_checkpoint_only_until_the_deadline(
    task: Task, capsys: pytest.CaptureFixture[str]
) -> None:
    task.clock.hold()
    session = task.session(FFD_SDK_DEADLINE_S="0.05")
    session.wait(session.save_checkpoint("{}", wait=False))
    task.close()
    assert "the last checkpoint did not reach the daemon" in capsys.readouterr().err


@pytest.mark.parametrize("waits", [(False, True, False), (True, True, False), (False, False, True)])
def test_checkpoints_arrive_in_call_order(daemon: Daemon, task: Task, waits: tuple[bool, ...]) -> None:
    gate = Gate(threading.Event())
    daemon.script["SaveCheckpoint"] = [gate]
    daemon.start()
    session = task.session()
    saves = []
    for step, wait in enumerate(waits):
        saves.append(session._submit(session.save_checkpoint(json.dumps({"step": step}), wait)))
        daemon.wait_calls("SaveCheckpoint", 1)
    session.wait(asyncio.sleep(0))
    gate.open.set()
    assert tuple(save.result(TIMEOUT_S) for save in saves) == waits
    task.close()
    steps = [call.request["step"] for call in daemon.calls if call.method == "SaveCheckpoint"]
    assert steps == sorted(steps) and daemon.saved == {"step": 2}


@pytest.mark.parametrize(
    ("program", "notices_count"), [("waits", 3), ("reports", 3), ("hangs", 1), ("awaits a replica", 0)]
)
def test_the_notice_repeats_only_while_the_daemon_holds_up_a_working_program(
    daemon: Daemon, task: Task, capsys: pytest.CaptureFixture[str], program: str, notices_count: int
) -> None:
    daemon.replicas = 2
    daemon.script.update(SetOutput=[Hold()], ReportProgress=[Hold()])
    daemon.start()
    task.clock.PERIODS_S = (*task.clock.PERIODS_S, 7)
    session = task.session(FFD_KEEPALIVE_MS="7000")
    if program == "waits":
        session._submit(session.set_output("loss", "1"))
    elif program == "awaits a replica":
        session._submit(session.barrier("trained", None))
    else:
        session.progress(Progress(1, None, {}))
    daemon.wait_for(lambda: bool(daemon.calls))
    task.clock.move(1)
    for _ in range(3):
        if program == "reports":
            session.progress(Progress(1, None, {}))
        for _ in ("notice", "probe"):
            task.clock.tick(7)
            task.clock.wait_sleepers(7, count=2)
    assert capsys.readouterr().err.count(WAITING_NOTICE) == notices_count


def test_the_notices_of_the_wrapper_end_at_the_limit_of_each_outage(monkeypatch: pytest.MonkeyPatch) -> None:
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s)
    minutes = []

    def wait(seconds: float) -> bool:
        clock.now_s += seconds
        return clock.now_s > 120 * 60

    def send() -> None:
        if clock.now_s != 59 * 60:
            raise Unavailable("cut off")

    monkeypatch.setattr(keepalive, "time", clock)
    monkeypatch.setattr(keepalive, "DaemonLink", lambda silence_s: SimpleNamespace(send_keepalive=send))
    monkeypatch.setattr(keepalive, "notice", lambda text: minutes.append(clock.now_s // 60))
    stopped = SimpleNamespace(wait=wait, is_set=lambda: False)
    in_background(lambda: keepalive._send(60, 3_600, stopped)).result(TIMEOUT_S)
    assert minutes == [1, 21, 30, 61, 81, 90]
