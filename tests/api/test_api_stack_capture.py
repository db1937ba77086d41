"""Stack capture from real processes, and from replicas that fail, hang or send nonsense."""

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import anyio
import pytest

import ffd
from ffd.api.operations import stack_capture
from ffd.api.operations.stack_capture import capture
from ffd.core.model import AttemptId
from ffd.errors import Refusal, Unavailable
from ffd.plugins.replica_access import Command, Output
from ffd.plugins.runtime import stack_hook
from ffd.plugins.runtime.local.exec_process import run_in_replica
from ffd.plugins.support import py_spy
from ffd.portable import stack_signal
from ffd.protocol.stack_shapes import StackGroup

pytestmark = [
    pytest.mark.anyio,
    pytest.mark.skipif(sys.platform != "linux", reason="needs /proc"),
    pytest.mark.slow,
    pytest.mark.process,
]
ATTEMPT = AttemptId(1, "t", 0, 1)
PRELUDE = "import os, signal, subprocess, sys, threading, time\ndef ready(): os.write(1, b'.')\n"


class Replica:
    """A Python program with the variables of a local replica, and a runtime that can run commands in it."""

    def __init__(self, path: Path, source: str, ready_count: int, env: dict[str, str], options: str) -> None:
        path.write_text(PRELUDE + source)
        self.mark = f"{path}.stop"
        env = {"FFD_STOP_FILE": self.mark, "FFD_ATTEMPT": "1", "FFD_RANK": "0", **env}
        (hook := path.parent / "hook").mkdir(exist_ok=True)
        (hook / stack_hook.FILE_NAME).write_text(stack_hook.hook_source(is_beside_sdk=False))
        env |= {"PYTHONPATH": f"{hook}:{Path(ffd.__file__).parents[1]}", "PATH": str(hook), "PYTHONUTF8": "1"}
        python = os.environ.get("FFD_TASK_PYTHON", sys.executable)
        self.process = subprocess.Popen(
            [python, *options.split(), path], env=env, cwd=path.parent, stdout=subprocess.PIPE, start_new_session=True
        )
        assert self.process.stdout is not None
        assert self.process.stdout.read(ready_count) == b"." * ready_count

    def exec(self, attempt: AttemptId, rank: int, command: Command) -> Any:
        return run_in_replica(self.process.pid, self.mark, command)

    async def stacks(self) -> list[StackGroup]:
        """Return the stacks once every process has left `ready`."""
        while True:
            groups = await capture(self, ATTEMPT, [0], 60)
            assert self.process.poll() is None
            if all(frame.function != "ready" for group in groups for frame in group.frames):
                return groups


@pytest.fixture(autouse=True)
def method(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> str:
    """Leave the probe only the signal, unless the test has the parameter "py-spy"."""
    name = getattr(request, "param", "signal")
    if name == "py-spy" and not (py_spy.installed_path() and py_spy.is_allowed()):
        pytest.skip("py-spy is not installed, or may not read other processes on this machine")
    monkeypatch.setattr(stack_capture, "_installed_py_spy", py_spy.installed_path if name == "py-spy" else str)
    return name


by_each_method = pytest.mark.parametrize("method", ["signal", "py-spy"], indirect=True)
by_py_spy = pytest.mark.parametrize("method", ["py-spy"], indirect=True)


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[..., Replica]]:
    started: list[Replica] = []

    def start(source: str, ready_count: int = 1, name: str = "main.py", options: str = "-S", **env: str) -> Replica:
        """Start a program. With the default `options`, Python skips the hook."""
        started.append(Replica(tmp_path / name, source, ready_count, env, options))
        return started[-1]

    yield start
    for replica in started:
        os.killpg(replica.process.pid, signal.SIGKILL)
        replica.process.communicate()


def outline(groups: list[StackGroup]) -> list[tuple[str, str, list[int]]]:
    return sorted(
        (group.kind, group.frames[-1].function if group.frames else group.problem, [m.rank for m in group.members])
        for group in groups
    )


@by_each_method
async def test_ranks_workers_and_threads_are_told_apart(start: Callable[..., Replica]) -> None:
    replica = start(
        """
if "RANK" not in os.environ:  # a launcher such as torchrun, which does not import ffd
    for rank in "012":
        subprocess.Popen([sys.executable, "-S", __file__], env={**os.environ, "RANK": rank})
    os.wait()
import ctypes, ffd
def worker(): ready(); time.sleep(999)
def feeder(): ready(); time.sleep(999)
def all_reduce(): ready(); time.sleep(999)
def hold_gil():
    libc, mutex = ctypes.PyDLL(None), ctypes.create_string_buffer(64)
    ready(); libc.pthread_mutex_lock(mutex); libc.pthread_mutex_lock(mutex)
if not os.fork():
    worker()
if os.environ["RANK"] == "1":
    hold_gil()
threading.Thread(target=feeder).start()
all_reduce()
""",
        ready_count=8,
    )
    start("import ffd; ready(); time.sleep(999)", name="another_task.py")
    groups = await replica.stacks()
    assert outline(groups) == [
        ("child", "worker", [0, 1, 2]),
        ("main", "all_reduce", [0, 2]),
        ("main", "hold_gil", [1]),
        ("thread", "feeder", [0, 2]),
    ]
    assert groups[-1].frames[0].file == "threading.py"
    assert [(frame.file, frame.line, frame.source[:10]) for frame in groups[0].frames] == [
        ("main.py", 18, "hold_gil()"),
        ("main.py", 14, "ready(); l"),
    ]


UNCHANGED = """
def worker(): ready(); time.sleep(999)
def train():
    if not os.fork():
        worker()
    ready(); time.sleep(999)
def launch(*ranks):
    for variables in ranks:
        subprocess.Popen([sys.executable, __file__], env={**os.environ, **variables})
"""
TORCHRUN = """if "RANK" not in os.environ:
    launch({"RANK": "2", "LOCAL_RANK": "0"}, {"RANK": "3", "LOCAL_RANK": "1"}); os.wait()"""
LIGHTNING = 'if "LOCAL_RANK" not in os.environ: launch({"LOCAL_RANK": "1"})'


@by_each_method
@pytest.mark.parametrize("launcher", [TORCHRUN, LIGHTNING], ids=["torchrun", "Lightning"])
async def test_a_program_needs_no_import(start: Callable[..., Replica], launcher: str) -> None:
    replica = start(f"{UNCHANGED}{launcher}\ntrain()", ready_count=4, options="", NODE_RANK="1")
    assert outline(await replica.stacks()) == [("child", "worker", [2, 3]), ("main", "train", [2, 3])]


async def test_torchrun_is_not_taken_for_a_worker_with_the_same_rank(start: Callable[..., Replica]) -> None:
    """A replica with at most one GPU gets RANK from ffd, and torchrun gives its worker the same value."""
    launcher = 'if "TORCHELASTIC_RUN_ID" not in os.environ: launch({"TORCHELASTIC_RUN_ID": "none"}); os.wait()'
    replica = start(f"{UNCHANGED}{launcher}\ntrain()", ready_count=2, options="", RANK="1", LOCAL_RANK="0")
    assert outline(await replica.stacks()) == [("child", "worker", [1]), ("main", "train", [1])]


async def test_a_launcher_that_imports_ffd_is_shown(start: Callable[..., Replica]) -> None:
    source = TORCHRUN.replace("launch(", "import ffd; launch(")
    groups = await start(f"{UNCHANGED}{source}\ntrain()", ready_count=4, options="").stacks()
    assert ("main", "<module>", [-1]) in outline(groups)


@by_py_spy
async def test_py_spy_reads_an_isolated_and_stopped_process_without_a_signal(start: Callable[..., Replica]) -> None:
    replica = start(f"{FATAL}; ready(); time.sleep(999)", options="-I -S")
    assert outline(await replica.stacks()) == [("main", "<module>", [0])]
    replica.process.send_signal(signal.SIGSTOP)
    os.waitpid(replica.process.pid, os.WUNTRACED)
    assert outline(await replica.stacks()) == [("main", "<module>", [0])]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("script", ["exit 1", "echo '[{}]'", "kill -KILL $$"])
async def test_a_failing_py_spy_on_the_tasks_path_leaves_the_signal(
    start: Callable[..., Replica], tmp_path: Path, script: str
) -> None:
    hooked, isolated = (start("ready(); time.sleep(999)", name=f"{o}.py", options=f"-{o}") for o in ("u", "I"))
    (tmp_path / "hook/py-spy").write_text(f"#!/bin/sh\n{script}")
    (tmp_path / "hook/py-spy").chmod(0o755)
    assert outline(await hooked.stacks()) == [("main", "<module>", [0])]
    (group,) = await isolated.stacks()
    assert group.problem.startswith(f"{py_spy.FAILED}, and Python's option -I leaves out")


@pytest.mark.parametrize(("is_free_threaded", "line"), [(False, 9), (True, 0)])
def test_py_spy_names_functions_as_the_signal_does_and_gives_no_wrong_line(is_free_threaded: bool, line: int) -> None:
    """Otherwise, a rank that is read by the other method would seem to differ."""
    frames = [{"filename": "a.py", "line": 9, "name": name} for name in ("Model.step.<locals>.load", "<module>")]
    threads = [{"os_thread_id": None, "frames": frames}] * 2
    assert py_spy._parse(7, threads, is_free_threaded) == {
        -1: (("a.py", line, "<module>"), ("a.py", line, "load")),
        7: (("a.py", 9, "<module>"), ("a.py", 9, "load")),
    }


def test_a_free_threaded_python_is_recognized_by_its_standard_library() -> None:
    assert py_spy._is_free_threaded(os.getpid(), b'"filename": "/opt/conda/lib/python3.14t/threading.py"')


def test_a_py_spy_that_hangs_is_given_up(tmp_path: Path) -> None:
    (tmp_path / "py-spy").write_text(f"#!/bin/sh\nexec {shutil.which('sleep')} 999")
    (tmp_path / "py-spy").chmod(0o755)
    assert py_spy._read_process(str(tmp_path / "py-spy"), os.getpid(), time.monotonic() + 0.1) == py_spy.TOO_SLOW


@pytest.mark.process
@pytest.mark.parametrize(
    ("owns_gil", "empty_count", "reads_count", "has_frames"),
    [(True, 1, 2, True), (True, 9, py_spy.TRIES_COUNT, False), (False, 1, 1, False)],
)
def test_a_running_thread_without_frames_is_read_again(tmp_path, owns_gil, empty_count, reads_count, has_frames):
    empty = json.dumps([{"owns_gil": owns_gil, "frames": []}])
    whole = json.dumps([{"owns_gil": owns_gil, "frames": [{"filename": "a.py", "line": 1, "name": "train"}]}])
    program, reads = tmp_path / "py-spy", tmp_path / "reads"
    reads.write_text("0\n")
    program.write_text(f"""#!/bin/sh
read count < {reads}
echo $((count + 1)) > {reads}
if [ $count -lt {empty_count} ]; then echo '{empty}'; else echo '{whole}'; fi
""")
    program.chmod(0o700)
    threads = py_spy._read_process(str(program), os.getpid(), time.monotonic() + 60)
    assert threads == {os.getpid(): (("a.py", 1, "train"),) if has_frames else ()}
    assert int(reads.read_text()) == reads_count


AGAIN = """if not sys.argv[1:]:
    import ffd; os.execve(sys.executable, [sys.executable, __file__, "again"], {**os.environ, "PYTHONPATH": ""})"""
FATAL = "signal.signal(signal.SIGURG, lambda *_: os._exit(1))"


@pytest.mark.ci_cases(6)
@pytest.mark.parametrize(
    ("source", "problem"),
    [
        ("", "option -S leaves out"),
        (AGAIN, "add `import ffd`"),
        (f"{FATAL}; import ffd", "uses the signal SIGURG"),
        (f"import ffd; {FATAL}", "uses the signal SIGURG"),
        ("import ffd; signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])", "uses the signal SIGURG"),
        ("import ffd; os.closerange(3, 2000); kept = open('data', 'w')", "uses the signal SIGURG"),
        ("os.execv('/bin/sh', ['sh', '-c', 'printf .; kill -STOP $$'])", "sh is not a Python program"),
    ],
    ids=["no import", "exec", "own handler", "later handler", "blocked", "closed file", "shell"],
)
async def test_a_process_that_is_not_registered_is_left_alone(
    start: Callable[..., Replica], tmp_path: Path, source: str, problem: str
) -> None:
    (group,) = await start(f"{source}\nready(); time.sleep(999)").stacks()
    assert problem in group.problem and not group.frames
    assert all(not path.read_bytes() for path in tmp_path.glob("data"))


async def test_a_stopped_process_is_reported_and_answers_later(start: Callable[..., Replica]) -> None:
    replica = start("import ffd; ready(); time.sleep(999)")
    replica.process.send_signal(signal.SIGSTOP)
    os.waitpid(replica.process.pid, os.WUNTRACED)
    assert outline(await replica.stacks()) == [("main", "it is stopped by a signal", [0])]
    replica.process.send_signal(signal.SIGCONT)
    assert outline(await replica.stacks()) == [("main", "<module>", [0])]


@pytest.mark.safety
@by_each_method
async def test_secrets_are_masked_in_names_and_source_lines(start: Callable[..., Replica]) -> None:
    source = "import ffd\ndef größe_hunter22(): ready(); time.sleep(999) # pä'ss-word\ngröße_hunter22()"
    secrets = {"FFD_SECRET_NAMES": "A,B", "A": "hunter22", "B": '{"key": "pä\'ss-word"}'}
    (group,) = await start(source, name="hunter22.py", **secrets).stacks()
    frame = group.frames[-1]
    assert (frame.file, frame.function, frame.source[-5:]) == ("***.py", "größe_***", "# ***")


BUSY = """
import ffd
def descend(depth): return sum(map(lambda x: x, (y for y in range(3)))) if not depth else turn(depth - 1)
def turn(depth): first, second = [depth], {}; return descend(depth)
def spin():
    while True:
        for depth in (1, 5, 20, 40): descend(depth)
def waits(): ready(); time.sleep(999)
threading.Thread(target=spin).start()
waits()
"""


@pytest.mark.full
@by_each_method
@pytest.mark.parametrize("rounds", [2, pytest.param(100, marks=pytest.mark.full)])
async def test_concurrent_captures_of_a_busy_process_agree(start: Callable[..., Replica], rounds: int) -> None:
    """`faulthandler` with `all_threads` crashes this program in about one of five dumps."""
    replica = start(BUSY)

    async def check() -> None:
        for _ in range(rounds):
            main, other = await replica.stacks()
            assert [frame.function for frame in main.frames] == ["<module>", "waits"]
            assert other.kind == "thread" and "waits" not in [frame.function for frame in other.frames]

    async with anyio.create_task_group() as tasks:
        tasks.start_soon(check)
        tasks.start_soon(check)


def test_import_registers_only_inside_a_task() -> None:
    assert stack_signal.SIGURG == signal.SIGURG
    code = "import sys, ffd; print('faulthandler' in sys.modules)"
    env = {"PYTHONPATH": str(Path(ffd.__file__).parents[1])}
    assert subprocess.check_output([sys.executable, "-Sc", code], env=env) == b"False\n"


# ------------------------------------------------------------------------------------------------- failing replicas


class Scripted:
    """A runtime with images whose replicas give these answers: output, an error, or None to hang."""

    runs_images = True

    def __init__(self, *answers: Output | Exception | None) -> None:
        self._answers = answers

    @asynccontextmanager
    async def exec(self, attempt: AttemptId, rank: int, command: Command) -> AsyncIterator[Any]:
        async def read() -> Output:
            answer = self._answers[rank] if command.argv[0] == "python" else Output(exit_code=127)
            if isinstance(answer, Exception):
                raise answer
            return answer or await anyio.Event().wait() or Output()

        async def ignore(*data: bytes) -> None:
            pass

        yield SimpleNamespace(read=read, write=ignore, close_input=ignore)


async def test_each_failure_is_reported_for_its_own_replica() -> None:
    good = b'[{"kind":"main","members":[{"replica":9,"pid":1}],"frames":[{"file":"a","line":1,"function":"f"}]}]'
    cases: list[tuple[Output | Exception | None, str]] = [
        (Output(good, exit_code=0), ""),
        (Output(good.replace(b'"pid":1', b'"pid":99999999999'), exit_code=0), "exit code 0"),
        (Output(b"\xff", b"hunter22", exit_code=1), "exit code 1"),
        (Output(b"[]", exit_code=0), "no process"),
        (Output(exit_code=127), "no Python 3.8"),
        (Output(b" " * stack_capture.OUTPUT_BYTES), "exceed the limit"),
        (Refusal("rank 6 is not running"), "not running"),
        (Unavailable("the node is down"), "is down"),
        (None, "did not answer within 0.2s"),
    ]
    groups = await capture(Scripted(*(answer for answer, _ in cases)), ATTEMPT, range(len(cases)), 0.2)
    assert [group.members[0].replica for group in groups] == list(range(len(cases)))
    assert [problem in group.problem for group, (_, problem) in zip(groups, cases, strict=True)] == [True] * len(cases)
    assert groups[0].frames and "hunter22" not in str(groups)


async def test_a_refusal_of_every_replica_is_an_error() -> None:
    with pytest.raises(Refusal, match="no rights"):
        await capture(Scripted(Refusal("no rights"), Refusal("no rights")), ATTEMPT, range(2), 5)
