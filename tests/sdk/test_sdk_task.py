"""Tests for the public task API, both blocking and async, inside and outside a task."""

import asyncio
import inspect
import os
from pathlib import Path
from typing import Any

import pytest
from grpclib.const import Status
from support.sdk.sdk_fakes import Daemon, Hold, Reject, Task

import ffd
import ffd.sdk
from ffd.errors import Refusal

pytestmark = pytest.mark.process


@pytest.fixture
def inside(daemon: Daemon, task: Task, fresh_session: pytest.MonkeyPatch) -> Daemon:
    """Start the daemon, and set the environment so that the SDK behaves as it does inside a task."""
    for name, value in task.env.items():
        fresh_session.setenv(name, value)
    daemon.start()
    return daemon


def test_current_reads_the_environment(inside: Daemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_RANK", "5")
    monkeypatch.setenv("NNODES", "16")
    monkeypatch.setenv("WORLD_SIZE", "128")
    context = ffd.current()
    assert (context.run, context.workflow, context.project) == ("demo.1", 42, "team/demo")
    assert (context.task, context.item, context.attempt, context.rank) == ("train", 3, 1, 5)
    assert context.world_size == 16
    assert inside.calls == []


def test_world_size_without_nnodes(inside: Daemon, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("WORLD_SIZE", "4")
    assert ffd.current().world_size == 4


def test_restored_asks_the_daemon_only_after_the_first_attempt(inside: Daemon, monkeypatch: pytest.MonkeyPatch) -> None:
    inside.restored = b'{"step": 3}'
    assert not ffd.current().restored
    assert inside.calls == []
    monkeypatch.setenv("FFD_ATTEMPT", "2")
    assert ffd.current().restored
    assert inside.count("GetInputs") == 1


def test_inputs_and_params(inside: Daemon) -> None:
    assert ffd.get_input("tokenize.rows") == [1, 2, 3]
    assert ffd.get_input("tokenize.size") == 7
    ffd.get_input("tokenize.rows").append(4)
    assert ffd.get_input("tokenize.rows") == [1, 2, 3]
    assert ffd.params() == {"lr": 0.1}


@pytest.mark.parametrize(
    ("reference", "code", "message"),
    [
        ("tokenise.rows", "not_found", "did you mean tokenize?"),
        ("tokenize.row", "not_found", "did you mean rows?"),
        ("tokenize.zzz", "not_found", "available: rows, size"),
        ("tokenize", "invalid", "'task.output'"),
        (".rows", "invalid", "'task.output'"),
    ],
)
def test_unknown_input_error_suggests_alternatives(inside: Daemon, reference: str, code: str, message: str) -> None:
    with pytest.raises(Refusal, match=message) as caught:
        ffd.get_input(reference)
    assert caught.value.code == code


def test_stop_file_provides_the_stop_reason(inside: Daemon, task: Task, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_STOP_FILE", task.stop_path)
    assert not ffd.should_stop()
    Path(task.stop_path).write_text("preempted\n")
    assert ffd.should_stop()
    assert ffd.stop_reason() == "preempted"
    os.unlink(task.stop_path)
    assert ffd.should_stop()


def test_empty_stop_file_gives_the_default_reason(inside: Daemon, task: Task, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_STOP_FILE", task.stop_path)
    Path(task.stop_path).touch()
    assert ffd.stop_reason() == "stop"


def test_log_lines(inside: Daemon, capsys: pytest.CaptureFixture[str]) -> None:
    ffd.log("loaded", shard=3)
    ffd.log("a\x1b[31mb\nc", level="warning", path="/a b", empty="", token=os.environ["FFD_TOKEN"])
    assert capsys.readouterr().out.splitlines() == [
        "INFO loaded shard=3",
        'WARNING a\\x1b[31mb\\nc path="/a b" empty="" token=***',
    ]
    for level in ("warn", "FATAL", "critical"):  # level names from the `logging` module
        ffd.log("x", level=level)
    assert capsys.readouterr().out == "WARNING x\nCRITICAL x\nCRITICAL x\n"
    with pytest.raises(Refusal, match="unknown log level"):
        ffd.log("x", level="LOUD")


def test_invalid_values_are_rejected_before_sending(inside: Daemon) -> None:
    bad: list[Any] = [object(), {1: 2}, {"a": [1, {2}]}, 1 << 64, "\ud800", b"bytes"]
    for value in bad:
        with pytest.raises(Refusal):
            ffd.set_output("loss", value)
    for name in ("", "a=b", "a\nb", "1a", "a-b", "ä", 3):
        with pytest.raises(Refusal, match="identifier"):
            ffd.set_output(name, 1)  # type: ignore[arg-type]
    with pytest.raises(Refusal, match="must be a dict"):
        ffd.save_checkpoint([1])  # type: ignore[arg-type]
    with pytest.raises(Refusal, match="identifier"):
        ffd.barrier("a b")
    assert inside.calls == []


def test_async_calls_behave_like_blocking_calls(inside: Daemon) -> None:
    async def work() -> None:
        assert await ffd.aio.get_input("tokenize.size") == 7
        assert await ffd.aio.params() == {"lr": 0.1}
        await ffd.aio.set_output("loss", 0.5)
        assert await ffd.aio.save_checkpoint({"step": 2})
        assert await ffd.aio.load_checkpoint() == {"step": 2}
        await ffd.aio.barrier("loaded", timeout_s=30)
        await asyncio.gather(*(ffd.aio.set_output(f"out_{n}", n) for n in range(20)))
        with pytest.raises(Refusal):
            await ffd.aio.get_input("tokenize.none")
        inside.script["SetOutput"] = [Reject(Status.INVALID_ARGUMENT, "output", "not declared")]
        with pytest.raises(Refusal, match="not declared"):
            await ffd.aio.set_output("loss", 1)

    asyncio.run(work())
    assert inside.outputs == {"loss": 0.5, **{f"out_{n}": n for n in range(20)}}


def test_an_awaited_call_can_be_cancelled(inside: Daemon) -> None:
    inside.script["SetOutput"] = [Hold()]

    async def work() -> None:
        writing = asyncio.create_task(ffd.aio.set_output("loss", 1))
        await asyncio.to_thread(inside.wait_calls, "SetOutput", 1)
        writing.cancel()
        with pytest.raises(asyncio.CancelledError):
            await writing
        await ffd.aio.set_output("loss", 2)  # the cancelled write no longer blocks later writes

    asyncio.run(work())
    assert inside.outputs == {"loss": 2}


def test_blocking_and_async_apis_match() -> None:
    authoring = {"File", "Pickled", "step", "task", "workflow"}  # these build a document and never block
    only_blocking = {"execute"}  # it also works where an event loop is running, as in a notebook
    assert set(ffd.__all__) - {"Context", "RunFailed", "Superseded", "aio"} - authoring - only_blocking == set(
        ffd.aio.__all__
    )
    for blocking, awaited in ((ffd.Run, ffd.aio.Run), (ffd.Task, ffd.aio.Task), (ffd.Daemon, ffd.aio.Daemon)):
        # `handle` is an instance attribute in the async classes.
        names = {name for name in dir(blocking) if not name.startswith("_")} - {"handle"} - only_blocking
        assert names == {name for name in dir(awaited) if not name.startswith("_")}
    for name in set(ffd.sdk.__all__) - {"Context", "Superseded"}:
        awaited = str(inspect.signature(getattr(ffd.aio, name))).replace("Awaitable[object]", "object")  # a callback
        assert awaited == str(inspect.signature(getattr(ffd.sdk, name))), name


# ------------------------------------------------------------------------------------------------------- outside a task


def test_outside_ffd_calls_stay_local_and_print_one_notice(
    fresh_session: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ffd.load_checkpoint() is None
    ffd.progress(1, 2, loss=0.1)
    ffd.set_output("loss", 0.1)
    assert ffd.save_checkpoint({"step": 1})
    assert ffd.load_checkpoint() == {"step": 1}
    ffd.barrier("loaded")
    assert not ffd.should_stop()
    ffd.log("hello")
    context = ffd.current()
    assert (context.run, context.task, context.attempt, context.world_size, context.restored) == ("", "", 0, 1, False)
    assert context.run_dir == ""
    fresh_session.setenv("FFD_RUN_DIR", "/runs/7/run")
    assert context.run_dir == "/runs/7/run"
    captured = capsys.readouterr()
    assert captured.out == "INFO hello\n"
    assert captured.err.splitlines() == [
        "ffd: not inside an ffd task: inputs are unavailable, "
        "and outputs, checkpoints and progress are not sent to a daemon"
    ]


def test_a_task_without_the_daemons_address_is_told_that_barriers_do_not_wait(fresh_session, capsys) -> None:
    fresh_session.setenv("FFD_TASK", "train")
    ffd.barrier("loaded")
    (line,) = capsys.readouterr().err.splitlines()
    assert "barriers do not wait" in line


def test_a_job_script_is_told_what_sbatch_tasks_lack(fresh_session, capsys) -> None:
    fresh_session.setenv("FFD_TASK", "train")
    fresh_session.setenv("SLURM_JOB_ID", "7")
    with pytest.raises(Refusal, match="in an `sbatch` task"):
        ffd.params()
    (line,) = capsys.readouterr().err.splitlines()
    assert "`sbatch` task" in line and "Kubernetes" not in line


def test_cli_environment_is_not_mistaken_for_a_task(fresh_session: pytest.MonkeyPatch) -> None:
    """A user who runs the program manually may have FFD_ADDRESS and FFD_TOKEN set for the CLI."""
    fresh_session.setenv("FFD_ADDRESS", "unix:/no/such/socket")
    fresh_session.setenv("FFD_TOKEN", "ffd_person")
    fresh_session.setenv("FFD_SDK_DEADLINE_S", "0")
    assert ffd.load_checkpoint() is None


def test_outside_ffd_there_are_no_inputs(fresh_session: pytest.MonkeyPatch) -> None:
    for call in (ffd.params, lambda: ffd.get_input("a.b")):
        with pytest.raises(Refusal, match="outside an ffd task") as caught:
            call()
        assert caught.value.code == "unsupported"


def test_outside_ffd_invalid_values_are_still_rejected(fresh_session: pytest.MonkeyPatch) -> None:
    with pytest.raises(Refusal, match="not JSON-serializable"):
        ffd.set_output("losses", [{0.5}])


def test_nan_output_warns_instead_of_raising(inside: Daemon, capfd: pytest.CaptureFixture[str]) -> None:
    ffd.set_output("loss", float("nan"))
    assert inside.outputs == {"loss": "nan"}
    assert "output loss is nan" in capfd.readouterr().err


def test_outside_ffd_the_output_file_is_used_if_set(fresh_session: pytest.MonkeyPatch, tmp_path: Path) -> None:
    fresh_session.setenv("FFD_OUTPUT", str(tmp_path / "out"))
    ffd.set_output("loss", 0.1)
    ffd.set_output("rows", [1, 2])
    assert (tmp_path / "out").read_text() == "loss=0.1\nrows=[1,2]\n"


def test_outside_ffd_the_awaited_calls_work_too(fresh_session: pytest.MonkeyPatch) -> None:
    async def work() -> None:
        await ffd.aio.set_output("loss", 1)
        await ffd.aio.save_checkpoint({"step": 1})
        assert await ffd.aio.load_checkpoint() == {"step": 1}
        await ffd.aio.barrier("loaded")

    asyncio.run(work())


@pytest.mark.parametrize(
    ("name", "value"),
    [("FFD_ATTEMPT", "one"), ("FFD_RANK", "-1"), ("FFD_SDK_DEADLINE_S", "soon"), ("FFD_SDK_DEADLINE_S", "nan")],
)
def test_invalid_environment_error_names_the_variable(fresh_session: pytest.MonkeyPatch, name: str, value: str) -> None:
    fresh_session.setenv(name, value)
    with pytest.raises(Refusal, match=name):
        ffd.current()
