"""Tests for `ffd.submit` and run handles against a real daemon, from scripts, asyncio, notebooks and tasks."""

import asyncio
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from hashlib import sha256
from pathlib import Path
from typing import Any

import pytest
from support.sdk.sdk_fakes import TIMEOUT_S

import ffd
from ffd.errors import Refusal, Unavailable
from ffd.sdk.retry import within

pytestmark = [pytest.mark.process, pytest.mark.slow]

ROOT = Path(__file__).parents[2]
SWEEP = """\
name: sweep
params: {lr: 0.1}
tasks:
  trial:
    matrix: {lr: [0.1, 0.01], bs: [16, 32]}
    run: 'echo "trying $FFD_ITEM"; echo "loss=0.$FFD_ITEM" >> "$FFD_OUTPUT"'
    outputs: {loss: float}
  best:
    needs: [trial]
    run: 'echo "lr is ${{ params.lr }}"; echo "loss=${{ min(tasks.trial.outputs.loss) }}" >> "$FFD_OUTPUT"'
    outputs: {loss: float}
"""
FAILING = {"name": "bad", "tasks": {"a": {"run": "echo out of memory; exit 3"}}}
WAITING = {"name": "waiting", "tasks": {"a": {"run": "cat gate"}}}  # blocks until the test writes to the pipe


class Daemon:
    """An `ffd daemon run` subprocess that listens on the default socket under a temporary home directory."""

    def __init__(self, home: str) -> None:
        self.home = home
        self.environment = {
            "XDG_RUNTIME_DIR": f"{home}/run",
            "XDG_STATE_HOME": f"{home}/state",
            "XDG_CONFIG_HOME": f"{home}/config",
        }
        os.mkdir(f"{home}/run", 0o700)

    def start(self) -> None:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith(("FFD_", "XDG_"))}
        self.process = subprocess.Popen(
            [sys.executable, "-m", "ffd.cli.main", "daemon", "run"], env={**inherited, **self.environment}, text=True,
            stdout=subprocess.DEVNULL, stderr=subprocess.PIPE,
        )  # fmt: skip
        loaded = threading.Event()
        self.reader = threading.Thread(target=self._read, args=(loaded,))
        self.reader.start()
        assert loaded.wait(TIMEOUT_S)

    def _read(self, loaded: threading.Event) -> None:
        """Drain the daemon's stderr so that it never blocks on a full pipe, and set `loaded` once it is ready."""
        assert self.process.stderr is not None
        with self.process.stderr as lines:
            for line in lines:
                if '"event": "loaded"' in line:
                    loaded.set()

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(TIMEOUT_S)
        self.reader.join(TIMEOUT_S)


@pytest.fixture(scope="module")
def real_daemon() -> Iterator[Daemon]:
    home = tempfile.mkdtemp(prefix="ffd-runs-")
    daemon = Daemon(home)
    daemon.start()
    yield daemon
    daemon.stop()
    shutil.rmtree(home, ignore_errors=True)


@pytest.fixture
def workdir(real_daemon: Daemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Change to a directory that contains `sweep.yaml`, and point the environment at the test daemon."""
    for name in [name for name in os.environ if name.startswith("FFD_")]:
        monkeypatch.delenv(name)
    for name, value in real_daemon.environment.items():
        monkeypatch.setenv(name, value)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "sweep.yaml").write_text(SWEEP)
    os.mkfifo(tmp_path / "gate")
    return tmp_path


@pytest.mark.full
def test_submit_wait_and_read_results(workdir: Path) -> None:
    run = ffd.submit("sweep.yaml", lr=3e-4)
    assert run.wait(check=True) is run
    assert (run.state, run.params, repr(run)) == ("succeeded", {"lr": 3e-4}, f"<ffd run {run.handle} succeeded>")
    assert run["best"].outputs["loss"] == 0.0
    assert run["trial"].outputs == {"loss": [0.0, 0.1, 0.2, 0.3]}
    assert run["trial"][2].outputs == {"loss": 0.2}
    assert run["best"].logs() == "lr is 0.0003\n"
    assert list(run["best"].follow()) == ["lr is 0.0003"]
    assert "==> trial[3]#1:0 <==\ntrying 3\n" in run["trial"].logs()
    assert sorted(run["trial"].follow()) == [f"trial[{n}]#1:0 | trying {n}" for n in range(4)]
    assert list(run["trial"][2].follow()) == ["trying 2"]
    with pytest.raises(
        KeyError, match=r"accuracy: .*/best has no such output; state: succeeded; available outputs: loss"
    ):
        run["best"].outputs["accuracy"]


def test_artifact_output_contains_its_location(workdir: Path) -> None:
    """A downstream task can also read the location with `ffd.get_input`."""
    program = "import ffd; print(open(ffd.get_input('make.table')['uri']).read(), end='')"
    tasks = {
        "make": {"run": "echo 1,2 > $FFD_ARTIFACT_table", "artifacts": {"table": {"path": "table.csv"}}},
        "ask": {"command": [sys.executable, "-c", program], "needs": ["make"], "env": {"PYTHONPATH": str(ROOT)}},
    }
    run = ffd.submit({"name": "files", "tasks": tasks}).wait(check=True)
    table = run["make"].outputs["table"]
    assert (Path(table["uri"]), table["size"]) == (workdir / "table.csv", 4)
    assert table["sha256"] == sha256(b"1,2\n").hexdigest()
    assert run["ask"].logs() == "1,2\n"


@pytest.mark.full
def test_submit_accepts_large_dicts_and_single_line_json(workdir: Path) -> None:
    """A generated workflow is subject to the daemon's limits, not to the SDK's size limit for an output."""
    big = {"name": "big", "tasks": {"a": {"run": "true"}, "b": {"run": "true", "files": {"text": "x" * 600_000}}}}
    big["tasks"]["c"] = big["tasks"]["b"]  # type: ignore[index]
    assert ffd.submit(big).handle.startswith("big.")
    assert ffd.submit(json.dumps(FAILING)).wait().state == "failed"
    with pytest.raises(TypeError, match="a multi-line string or a dict, got list"):
        ffd.submit(["a"])  # type: ignore[arg-type]


def test_submit_resolves_sub_workflows(workdir: Path) -> None:
    """Paths are relative to the referencing file, or to the working directory if the workflow is a dict."""
    (workdir / "parts").mkdir()
    (workdir / "parts" / "search.yaml").write_text("tasks: {sweep: {use: ../sweep.yaml, with: {lr: 0.5}}}")
    run = ffd.submit({"name": "whole", "tasks": {"search": {"use": "parts/search.yaml"}}}).wait(check=True)
    assert run.params["search__sweep__lr"] == 0.5
    assert run["search__sweep__best"].logs() == "lr is 0.5\n"
    with pytest.raises(Refusal, match=r"tasks\.a\.rnu \(parts/wrong\.yaml line 1\): unknown field"):
        (workdir / "parts" / "wrong.yaml").write_text("tasks: {a: {rnu: x}}")
        ffd.submit({"tasks": {"a": {"use": "parts/wrong.yaml"}}})


def test_sweep_items_render_as_a_table(workdir: Path) -> None:
    run = ffd.submit(workdir / "sweep.yaml").wait()
    table = run["trial"].items()
    assert table[1] == {"index": 1, "lr": 0.1, "bs": 32, "state": "succeeded", "loss": 0.1}
    assert min(table, key=lambda row: row["loss"])["bs"] == 16
    assert str(table).splitlines()[0].split() == ["index", "lr", "bs", "state", "loss"]
    assert "<td>0.01</td><td>16</td><td>succeeded</td>" in table._repr_html_()
    assert [row["task"] for row in run.tasks] == ["trial", "best"]
    assert run.handle in run._repr_html_()


def test_failed_run_reports_its_reason(workdir: Path) -> None:
    run = ffd.submit(FAILING)
    assert run.wait().state == "failed"
    with pytest.raises(ffd.RunFailed, match=r"bad\.\d+ failed: a: exit code 3\n  \| out of memory"):
        run.wait(check=True)
    assert run["a"].state == "failed"
    assert [(row["task"], row["reason"]) for row in run.tasks] == [("a", "exit code 3")]
    run.retry()
    assert run.wait().state == "failed"
    assert run["a"].logs().count("out of memory") == 2


def test_invalid_workflow_reports_all_errors_and_does_not_start(workdir: Path) -> None:
    with pytest.raises(Refusal) as raised:
        ffd.submit("name: wrong\ntasks:\n  a: {rnu: x}\n  b: {run: x, needs: [c]}\n")
    assert "tasks.a.rnu (line 3): unknown field `rnu`; did you mean `run`?" in raised.value.message.splitlines()
    assert "(line 4)" in raised.value.message
    with pytest.raises(Refusal, match="learning"):
        ffd.submit("sweep.yaml", learning=1)
    with pytest.raises(Refusal, match=r"params\.lr has the type builtins\.object, which is not JSON"):
        ffd.submit("sweep.yaml", lr=object())
    with pytest.raises(FileNotFoundError):
        ffd.submit("swep.yaml")
    assert ffd.runs("wrong") == []


def test_existing_runs_can_be_looked_up(workdir: Path) -> None:
    document = SWEEP.replace("name: sweep", "name: found")
    run = ffd.submit(document, project="team/vision", labels={"by": "me"}, priority=7)
    assert ffd.run(run.handle).handle == ffd.run("@latest").handle == run.handle
    assert run.handle in [listed.handle for listed in ffd.runs("found")]
    vision = ffd.connect(project="team/vision")
    assert [listed.handle for listed in vision.runs()] == [run.handle]
    with pytest.raises(Refusal, match="there is no run") as raised:
        ffd.run("foudn")
    assert raised.value.code == "not_found"
    with pytest.raises(Refusal, match="available tasks: trial, best"):
        _ = run["trail"].state
    with pytest.raises(Refusal, match="has no item 9"):
        _ = run.wait()["trial"][9].state


@pytest.mark.safety
def test_no_cache_ignores_cached_results(workdir: Path) -> None:
    document = {"tasks": {"a": {"run": "true", "cache": True}}}
    is_reused = []
    for no_cache in (False, False, True):
        run = ffd.connect(no_cache=no_cache).submit(document).wait(30, check=True)
        is_reused.append("reused_from" in run["a"]._seen())
    assert is_reused == [False, True, False]


def test_submit_keywords_are_workflow_params(workdir: Path) -> None:
    """Adding one of these names as an option of `submit` would break programs that use it as a param."""
    names = ["address", "documents", "dry_run", "key", "no_cache", "token"]
    run = ffd.submit({"params": dict.fromkeys(names, 0), "tasks": {"a": {"run": "true"}}}, **dict.fromkeys(names, 1))
    assert run.params == dict.fromkeys(names, 1)


@pytest.mark.full
def test_wait_times_out_and_survives_a_daemon_restart(workdir: Path, real_daemon: Daemon) -> None:
    run = ffd.submit(WAITING)
    with pytest.raises(TimeoutError, match=r"did not end within 0\.01 s"):
        run.wait(0.01)
    assert run.state in ("accepted", "running")

    async def wait_across_restart() -> str:
        waiting = asyncio.create_task((await ffd.aio.run(run.handle)).wait())
        await asyncio.to_thread(real_daemon.stop)
        await asyncio.to_thread(real_daemon.start)
        await asyncio.to_thread((workdir / "gate").write_text, "go")
        await waiting
        return await (await ffd.aio.run(run.handle)).state()

    assert asyncio.run(wait_across_restart()) == "succeeded"


def test_doubts_are_shown_with_the_run(workdir: Path, capsys: pytest.CaptureFixture[str]) -> None:
    def submit(x: int) -> ffd.Run:
        task = {"call": "json:dumps", "with": {"obj": "${{ params.x }}"}, "cache": {"key": ["all"]}}
        return ffd.submit({"name": "doubted", "params": {"x": 0}, "tasks": {"a": task}}, x=x)

    healthy = submit(1)
    assert "`cache.key` does not cover the argument `obj`" in capsys.readouterr().err
    assert healthy.wait(check=True).doubts == []
    assert capsys.readouterr().err == "" and "warning" not in healthy._repr_html_()

    run = submit(2).wait(check=True)
    [doubt] = run.doubts
    assert doubt.startswith("a: reused the result of doubted.1/a")
    assert f"warning: doubted.2: {doubt}" in capsys.readouterr().err
    assert f"warning: {doubt}" in run._repr_html_()

    async def read() -> list[str]:
        return await (await ffd.aio.run(run.handle)).doubts()

    assert asyncio.run(read()) == [doubt]


def test_cancel(workdir: Path) -> None:
    run = ffd.submit(WAITING)
    run.cancel()
    assert run.wait().state == "cancelled"
    with pytest.raises(ffd.RunFailed, match="cancelled"):
        run.wait(check=True)


def test_asyncio_api(workdir: Path) -> None:
    async def main() -> dict[str, Any]:
        run = await ffd.aio.submit("sweep.yaml", lr=3e-4)
        followed = [line async for line in run["best"].follow()]
        await run.wait(check=True)
        assert followed == ["lr is 0.0003"] and await run["best"].logs() == "lr is 0.0003\n"
        assert [row["loss"] for row in await run["trial"].items()] == [0.0, 0.1, 0.2, 0.3]
        assert (await run.tasks())[0]["task"] == "trial" and await run.params() == {"lr": 3e-4}
        assert (await ffd.aio.runs(limit=1))[0].handle == run.handle
        assert await run["best"].progress() == {}
        bad = await ffd.aio.submit(FAILING)
        with pytest.raises(ffd.RunFailed, match="exit code 3"):
            await bad.wait(check=True)
        assert "exit code 3" in await bad.why() and "exit code 3" in await bad["a"].why()
        return await run["best"].outputs()

    assert asyncio.run(main()) == {"loss": 0.0}


def test_blocking_calls_work_inside_a_running_event_loop(workdir: Path) -> None:
    """Notebook cells run inside an event loop."""

    async def cell() -> str:
        return ffd.submit("sweep.yaml").wait().state

    assert asyncio.run(cell()) == "succeeded"


def test_ctrl_c_ends_a_blocking_call_and_the_next_one_works(workdir: Path) -> None:
    """A notebook session continues after a cell is interrupted."""
    run = ffd.submit({"name": "talk", "tasks": {"a": {"run": "echo ready; cat gate"}}})
    lines = run.follow()
    assert next(lines) == "ready"
    for blocking in (lambda: next(lines), run.wait):
        timer = threading.Timer(0.2, signal.pthread_kill, (threading.get_ident(), signal.SIGINT))
        timer.start()
        with pytest.raises(KeyboardInterrupt):
            blocking()
        timer.join()
    assert next(run.follow()) == "ready"
    run.cancel()
    run.wait()


def test_run_handle_works_in_a_forked_child(workdir: Path) -> None:
    """A forked process, such as a `multiprocessing.Pool` worker, opens its own connection."""
    run = ffd.submit("sweep.yaml").wait()
    child = os.fork()
    if child == 0:
        os._exit(run.state != "succeeded")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert run.state == "succeeded"


def test_a_task_submits_as_its_user(workdir: Path) -> None:
    """The user's local socket needs no token. The task token is used only for task calls."""
    program = "import ffd; run = ffd.submit('sweep.yaml').wait(); ffd.set_output('inner', run.handle)"
    command = [sys.executable, "-c", program]
    env = {"PYTHONPATH": str(Path(ffd.__file__).parents[1])}
    document = {"name": "outer", "tasks": {"a": {"command": command, "env": env, "outputs": {"inner": "string"}}}}
    outer = ffd.submit(document).wait(check=True)
    assert ffd.run(outer["a"].outputs["inner"]).state == "succeeded"


def test_task_progress_is_readable(workdir: Path) -> None:
    command = [sys.executable, "-c", "import ffd; ffd.progress(3, 9, loss=0.5)"]
    task = {"command": command, "env": {"PYTHONPATH": str(Path(ffd.__file__).parents[1])}}
    run = ffd.submit({"name": "far", "tasks": {"a": task, "b": {**task, "foreach": [1, 2]}}}).wait(check=True)
    expected = {"step": 3, "total": 9, "loss": 0.5}
    assert run["a"].progress == run["b"][1].progress == expected
    with pytest.raises(Refusal, match="has several items; select one item"):
        _ = run["b"].progress


def test_missing_daemon_error_explains_how_to_start_one(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("FFD_ADDRESS", f"unix:{tmp_path}/none.sock")
    with pytest.raises(Unavailable, match="the socket does not exist") as raised:
        ffd.submit({"tasks": {"a": {"run": "true"}}})
    assert raised.value.hint.startswith("start a daemon with `ffd daemon start`")
    with socket.socket(socket.AF_UNIX) as stale:  # leaves a stale socket, as `kill -9` would
        stale.bind(f"{tmp_path}/none.sock")
    with pytest.raises(Unavailable, match="connection refused"):
        ffd.runs()


@pytest.mark.parametrize("address", ["ftp://localhost:80", "/run/ffd.sock", "localhost", "grpc://localhost:", "unix:"])
def test_invalid_address_is_rejected_immediately(address: str) -> None:
    with pytest.raises(Refusal, match="is not a valid daemon address"):
        ffd.connect(address)


def test_token_may_have_a_trailing_newline(workdir: Path) -> None:
    """`open("token").read()` includes the newline."""
    with pytest.raises(Refusal, match="token") as raised:
        ffd.connect(token="ffd_unknown\n").runs()
    assert raised.value.code == "unauthenticated"
    with pytest.raises(Refusal, match="the token contains invalid characters"):
        ffd.connect(token="ffd_a\nffd_b")


def test_timeout_does_not_swallow_cancellation() -> None:
    """The cancellation arrives in the same event loop iteration in which the work completes."""

    async def main() -> None:
        done = asyncio.get_running_loop().create_future()

        async def work() -> None:
            await done

        waiting = asyncio.create_task(within(60, work()))
        await asyncio.to_thread(lambda: None)
        done.set_result(None)
        asyncio.get_running_loop().call_soon(waiting.cancel)
        with pytest.raises(asyncio.CancelledError):
            await waiting
        with pytest.raises(asyncio.TimeoutError):
            await within(0.001, asyncio.Event().wait())

    asyncio.run(main())


@pytest.mark.parametrize(("name", "value"), [("project", "imagenet"), ("priority", 7), ("labels", {"a": "b"})])
def test_an_option_that_is_also_a_param_is_ambiguous(workdir: Path, name: str, value: object) -> None:
    document = {"params": {name: {"default": type(value)()}}, "tasks": {"a": {"run": "true"}}}
    with pytest.raises(Refusal, match="ambiguous"):
        ffd.submit(document, **{name: value})
    assert ffd.submit(document, params={name: value}, **{name: value}).params == {name: value}
    assert ffd.submit({"tasks": {"a": {"run": f"true {name}"}}}, **{name: value}).params == {}


def test_columns_with_the_same_name_are_all_kept(workdir: Path) -> None:
    task = {
        "matrix": {"index": [5], "state": ["CA"], "lr": [1]},
        "run": 'echo lr=2 >"$FFD_OUTPUT"',
        "outputs": {"lr": "int"},
    }
    assert ffd.submit({"tasks": {"t": task}}).wait()["t"].items() == [
        {"index": 0, "matrix.index": 5, "matrix.state": "CA", "lr": 1, "state": "succeeded", "outputs.lr": 2}
    ]


def test_printed_results_contain_no_escape_sequences(workdir: Path) -> None:
    task = {"foreach": [{"\x1b[2J": "\x1b[31m"}], "run": r"printf 'bad \033]0;title\007'; exit 1"}
    run = ffd.submit({"tasks": {"t": task}}).wait()
    text = f"{run['t'].items()}\n{run.why()}"
    assert "bad" in text and r"\x1b[31m" in text and "\x1b" not in text


def test_a_diverged_metric_replaces_the_last_finite_value(workdir: Path) -> None:
    program = "import ffd, time; ffd.progress(1, 2, loss=0.05); time.sleep(0.5); ffd.progress(2, 2, loss=float('nan'))"
    run = ffd.submit({"tasks": {"t": {"command": [sys.executable, "-c", program]}}}).wait(check=True)
    assert run["t"].progress == {"step": 2, "total": 2, "loss": "nan"}


def test_logs_and_follow_keep_lines_whole(workdir: Path) -> None:
    lines = ["█" * 300_000, "a\u2028b\fc", "x" * 70_000]
    program = 'print(chr(0x2588) * 300_000, "a\\u2028b\\fc", "x" * 70_000, sep="\\n", end="")'
    tasks = {"long": {"command": ["python3", "-X", "utf8", "-c", program]}, "pair": {"gang": 2, "run": "printf end"}}
    run = ffd.submit({"name": "lines", "tasks": tasks}).wait()
    assert list(run["long"].follow()) == lines
    assert run["long"].logs() == "\n".join(lines)
    assert run["pair"].logs() == "==> pair[0]#1:0 <==\nend\n==> pair[0]#1:1 <==\nend\n"
