"""Tests for the local runtime that need real processes: crashes, orphans, PID reuse, descriptors and signals."""

import asyncio
import contextlib
import os
import select
import signal
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest
from support.conformance.runtime_worlds import (
    LocalWorld,
    in_loop,
    launch_of,
    live_entries,
    log_of,
    readable,
    run,
    supervisor_pid,
)
from support.waiting import eventually_async

from ffd.core.effects import Launch
from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.core.spec import Resources
from ffd.plugins.ports import Found
from ffd.plugins.runtime.local import processes, supervisor_client
from ffd.plugins.runtime.local.records import name_of
from ffd.plugins.runtime.local.supervisor import LOCK, RECORD_FD, SOCKET, claim
from ffd.plugins.runtime.local.supervisor_client import start_supervisor
from ffd.testing.conformance.runtime import NEVER_MS, Watched, Wish, attempt_of, launched_waiting, opened

pytestmark = [pytest.mark.slow, pytest.mark.process]

A = attempt_of("a")


def pid_in(path: Path) -> int:
    return int(path.read_text())


# ---------------------------------------------------------------------------------------------------- crash recovery


class CrashingDaemon:
    """A daemon process that has launched `count` replicas of task `a`. `kill` sends it SIGKILL."""

    def __init__(self, directory: Path, count: int) -> None:
        script = str(Path(__file__).with_name("crashing_daemon.py"))
        env = {**os.environ, "PYTHONPATH": os.pathsep.join(filter(None, sys.path))}
        self._process = subprocess.Popen(
            [sys.executable, script, str(directory), "a", str(count)], stdout=subprocess.PIPE, env=env
        )
        assert self._process.stdout is not None
        lines = iter(self._process.stdout.readline, b"")
        self.found = [Found(attempt_of("a", item=item), 0, next(lines).decode().strip()) for item in range(count)]
        assert next(lines) == b"all\n"

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        assert self._process.stdout is not None
        self._process.stdout.close()


@pytest.mark.safety
@in_loop
async def test_tasks_survive_a_killed_daemon_and_are_adopted(world: LocalWorld) -> None:
    daemon = CrashingDaemon(world.directory, 5)
    daemon.kill()
    await world.finish(daemon.found[1])  # This replica exits while no daemon is running.
    killed_process = processes.pidfd_open(int(daemon.found[3].ref))
    os.kill(int(daemon.found[3].ref), signal.SIGKILL)
    await readable(killed_process)
    os.close(killed_process)
    async with opened(world) as watched:
        assert await watched.runtime.list() == [daemon.found[k] for k in (0, 2, 4)]
        (ended,) = await watched.exits(daemon.found[1].attempt)
        (killed,) = await watched.exits(daemon.found[3].attempt)
        assert (ended.exit_code, ended.signal) == (0, 0)
        assert (killed.exit_code, killed.signal, killed.kind) == (-1, signal.SIGKILL, "")
        await world.finish(daemon.found[0])
        assert (await watched.exits(daemon.found[0].attempt))[0].exit_code == 0
        await watched.runtime.stop(daemon.found[2].attempt, 1, NEVER_MS, "cancelled")
        assert (await watched.exits(daemon.found[2].attempt))[0].signal == signal.SIGTERM
        await watched.runtime.stop(daemon.found[4].attempt, 1, 0, "cancelled")
        assert (await watched.exits(daemon.found[4].attempt))[0].signal == signal.SIGKILL
        assert await watched.runtime.list() == []
    assert [world.starts(found.attempt, 0) for found in daemon.found] == [1] * 5


@in_loop
async def test_replicas_are_lost_when_the_supervisor_is_killed(world: LocalWorld) -> None:
    """Expect `node-lost`, because the exit statuses cannot be collected. Later launches use a new supervisor."""
    async with opened(world) as watched:
        found = await launched_waiting(watched, world, A, 3)
        handles = [processes.pidfd_open(int(replica.ref)) for replica in found]
        await kill_supervisor(world)
        exits = await watched.exits(A, 3)
        assert [(exited.kind, exited.exit_code, exited.signal) for exited in exits] == [("node-lost", -1, 0)] * 3
        assert "process supervisor" in exits[0].message
        assert [has_ended(handle) for handle in handles] == [True] * 3
        for handle in handles:
            os.close(handle)
        after = attempt_of("after")
        await watched.launch(world.order(after, Wish(exit_code=4)))
        assert (await watched.exits(after))[0].exit_code == 4
        await watched.launch(world.order(A, Wish(), 3))
        await watched.exits(A, 6)
    assert [world.starts(A, rank) for rank in range(3)] == [1, 1, 1]


@in_loop
async def test_next_daemon_kills_the_replicas_of_a_dead_supervisor(world: LocalWorld) -> None:
    async with opened(world) as watched:
        (found,) = await launched_waiting(watched, world, A)
    process = processes.pidfd_open(int(found.ref))
    await kill_supervisor(world)
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        (exited,) = await watched.exits(A)
        assert exited.kind == "node-lost"
        assert has_ended(process)
    os.close(process)


async def kill_supervisor(world: LocalWorld) -> None:
    supervisor = processes.pidfd_open(supervisor_pid(world))
    os.kill(supervisor_pid(world), signal.SIGKILL)
    await readable(supervisor)
    os.close(supervisor)


@in_loop
async def test_claimed_record_without_a_pid_counts_as_started(world: LocalWorld) -> None:
    """Simulate a supervisor that died while spawning. The command may have run, so it must not run again."""
    runs = world.state_dir / "runs"
    (runs / "live").mkdir(parents=True)
    os.close(claim(f"{runs}/live/7.a.0.1.0", processes.boot_id()))
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        await watched.exits(A)
        await watched.launch(world.order(A, Wish()))
        assert [exited.kind for exited in await watched.exits(A, 2)] == ["node-lost", "node-lost"]
    assert world.starts(A, 0) == 0


@in_loop
async def test_supervisor_exits_when_unused(world: LocalWorld) -> None:
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        supervisor = processes.pidfd_open(supervisor_pid(world))
    await readable(supervisor)
    os.close(supervisor)


@in_loop
async def test_supervisor_survives_malformed_messages(world: LocalWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        for message in (b"{}\n", b"no json\n", b'{"do": "start", "name": 5}\n', b"[]\n", b'{"do": "__init__"}\n'):
            reader, writer = await asyncio.open_unix_connection(world.state_dir / "runs" / SOCKET)
            writer.write(message)
            assert await reader.read() == b""
            writer.close()
            await writer.wait_closed()
        await watched.runtime.stop(A, 1, NEVER_MS, "cancelled")
        assert (await watched.exits(A))[0].signal == signal.SIGTERM


@in_loop
async def test_supervisor_handles_the_last_requests_of_a_daemon_that_it_cannot_answer(world: LocalWorld) -> None:
    async with opened(world) as watched:
        await launched_waiting(watched, world, A)
        with socket.socket(socket.AF_UNIX) as link:
            link.connect(str(world.state_dir / "runs" / SOCKET))
            link.shutdown(socket.SHUT_RD)  # To the supervisor, this looks like a daemon that has already exited.
            link.sendall(b'{"do": "ask", "id": 1, "names": []}\n')
            for _ in range(3):  # The supervisor accepts the connection, reads the query and fails to answer it.
                await watched.runtime.list()
            link.sendall(msgspec.json.encode({"do": "signal", "name": name_of((A, 0)), "number": 9}) + b"\n")
        assert (await watched.exits(A))[0].signal == signal.SIGKILL


def test_a_state_directory_may_have_a_long_name(tmp_path: Path) -> None:
    world = LocalWorld(tmp_path / ("long" * 30))
    world.directory.mkdir()
    assert asyncio.run(run(world, launch_of(A, script="exit 2"))).exit_code == 2


@in_loop
async def test_concurrent_starts_yield_a_single_supervisor(world: LocalWorld) -> None:
    runs = world.state_dir / "runs"
    (runs / "live").mkdir(parents=True)
    await asyncio.gather(*(asyncio.to_thread(start_supervisor, str(runs)) for _ in range(4)))
    while not (runs / LOCK).read_text():  # the supervisor writes its PID after it has detached
        await asyncio.sleep(0.01)
    first = supervisor_pid(world)
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        assert supervisor_pid(world) == first


@pytest.mark.safety
@in_loop
async def test_same_launch_from_two_daemons_starts_once(world: LocalWorld) -> None:
    request = world.order(A, Wish(waits=True), 4)
    async with opened(world) as first, opened(world) as other:
        await asyncio.gather(first.launch(request), other.launch(request))
        for watched in (first, other):
            await watched.until(lambda reports: {report.rank for report in reports} == {0, 1, 2, 3})
        for rank in range(4):
            await world.ready(A, rank)
        assert [world.starts(A, rank) for rank in range(4)] == [1, 1, 1, 1]
        for watched in (first, other):
            assert [(found.attempt, found.rank) for found in await watched.runtime.list()] == [(A, k) for k in range(4)]
        await first.runtime.stop(A, 4, 0, "cancelled")
        await first.exits(A, 4)
        await other.exits(A, 4)


@in_loop
async def test_forgotten_attempt_has_no_live_record_and_never_restarts(world: LocalWorld) -> None:
    async with opened(world) as watched:
        request = world.order(A, Wish(exit_code=7), 2)
        await watched.launch(request)
        await watched.exits(A, 2)
        assert len(live_entries(world)) == 2
        await watched.runtime.forget([A])
        assert live_entries(world) == []
        await watched.launch(request)
        assert [exited.exit_code for exited in await watched.exits(A, 4)] == [7] * 4
    assert [world.starts(A, rank) for rank in (0, 1)] == [1, 1]


@in_loop
async def test_replicas_are_lost_after_a_reboot(world: LocalWorld) -> None:
    async with opened(world) as watched:
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
    (world.state_dir / "runs" / "live" / "7.a.0.1.0").write_text("boot another\nstart\npid 1\n")
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        (exited,) = await watched.exits(A)
        assert (exited.kind, exited.exit_code, exited.signal) == ("node-lost", -1, 0)
        assert "restarted" in exited.message


@pytest.mark.parametrize("has_daemon", [True, False])
def test_exit_code_0_during_a_shutdown_is_an_eviction(has_daemon: bool, tmp_path: Path) -> None:
    async def scenario(world: LocalWorld) -> None:
        async with contextlib.AsyncExitStack() as stack:
            watched = await stack.enter_async_context(opened(world))
            (found,) = await launched_waiting(watched, world, A)
            os.kill(supervisor_pid(world), signal.SIGTERM)
            if not has_daemon:
                await stack.aclose()
            await world.finish(found)
            if not has_daemon:
                watched = await stack.enter_async_context(opened(world))
                await watched.runtime.list()
            (exited,) = await watched.exits(A)
            assert (exited.exit_code, exited.kind) == (0, "evicted")
            await watched.launch(world.order(attempt_of("later"), Wish()))
            assert (await watched.exits(attempt_of("later")))[0].kind == ""

    asyncio.run(scenario(LocalWorld(tmp_path)))


@in_loop
async def test_unrelated_files_in_the_record_directory_are_ignored(world: LocalWorld) -> None:
    live = world.state_dir / "runs" / "live"
    live.mkdir(parents=True)
    for name in ("notes.txt", "1.2.3.4", "1.a.b.1.0", "1.a.0.1.0.new"):
        (live / name).write_text("pid 1\n")
    async with opened(world) as watched:
        assert await watched.runtime.list() == []
        await watched.launch(world.order(A, Wish()))
        await watched.exits(A)
        assert {report.attempt for report in watched.reports} == {A}


# -------------------------------------------------------------------------------------------- stopping processes

# This child leaves its process group and session, closes the inherited descriptors and ignores SIGTERM. It writes its
# PID to a file and then sleeps.
ESCAPED = """
rm -f {ready}; mkfifo {ready}
setsid sh -c 'trap "" TERM HUP; exec 9>&-; echo $$ > {pid}; echo > {ready}; while :; do sleep 1000; done' \
    > /dev/null 2>&1 < /dev/null &
read -r _ < {ready}
"""
# This child also clears its environment, so no variable identifies its task.
HIDDEN = ESCAPED.replace("setsid sh", "env -i setsid /bin/sh")
# This child stays in the process group and ignores SIGTERM.
BACKGROUND = """
rm -f {ready}; mkfifo {ready}
sh -c 'trap "" TERM HUP; echo $$ > {pid}; echo > {ready}; while :; do sleep 1000; done' &
read -r _ < {ready}
"""


def with_child(world: LocalWorld, template: str, name: str) -> str:
    return template.format(ready=world.directory / f"{name}.fifo", pid=world.directory / f"{name}.pid")


def waiting_after(world: LocalWorld, script: str, **more: object) -> Launch:
    request = world.order(A, Wish(waits=True))
    return msgspec.structs.replace(request, script=script + request.script, **more)


def has_ended(pidfd: int) -> bool:
    """Return whether the process has exited, even if it has not been reaped yet."""
    return bool(select.select([pidfd], [], [], 0)[0])


async def stop_and_watch(watched: Watched, pids: list[int], grace_ms: int) -> ReplicaExited:
    """Stop attempt A, and check that all of `pids` have exited by the time its exit is reported."""
    handles = [processes.pidfd_open(pid) for pid in pids]
    try:
        await watched.runtime.stop(A, 1, grace_ms, "cancelled")
        (exited,) = await watched.exits(A)
        assert [has_ended(handle) for handle in handles] == [True] * len(handles)
    finally:
        for handle in handles:
            os.close(handle)
    return exited


@pytest.mark.parametrize("grace_ms", [0, 50])
@pytest.mark.parametrize("is_adopted", [False, True], ids=["own", "adopted"])
def test_stop_kills_escaped_processes(tmp_path: Path, grace_ms: int, is_adopted: bool) -> None:
    async def stop(watched: Watched) -> ReplicaExited:
        shell, *children = (pid_in(tmp_path / f"{name}.pid") for name in ("shell", "escaped", "behind"))
        if grace_ms:  # SIGTERM waits for a busy shell, so the short period begins only once that has exited.
            with open(processes.pidfd_open(shell), "rb") as handle:
                await watched.runtime.stop(A, 1, NEVER_MS, "cancelled")
                await eventually_async(lambda: has_ended(handle.fileno()), what="the shell's exit")
        return await stop_and_watch(watched, children, grace_ms)

    async def check(world: LocalWorld) -> None:
        script = f"echo $$ > {tmp_path}/shell.pid"
        script += with_child(world, ESCAPED, "escaped") + with_child(world, BACKGROUND, "behind")
        async with opened(world) as watched:
            await watched.launch(waiting_after(world, script))
            await world.ready(A, 0)
            if not is_adopted:
                exited = await stop(watched)
        if is_adopted:
            async with opened(world) as watched:
                await watched.runtime.list()
                exited = await stop(watched)
        assert exited.signal == (signal.SIGTERM if grace_ms else signal.SIGKILL)

    asyncio.run(check(LocalWorld(tmp_path)))


@in_loop
async def test_the_grace_period_outlasts_the_script_other_exits_and_the_daemon(world: LocalWorld) -> None:
    script = with_child(world, HIDDEN, "hidden") + with_child(world, BACKGROUND, "behind")
    async with opened(world) as watched:
        await watched.launch(waiting_after(world, script))
        await world.ready(A, 0)
        pids = [pid_in(world.directory / f"{name}.pid") for name in ("hidden", "behind")]
        await watched.runtime.stop(A, 1, NEVER_MS, "cancelled")
        await watched.launch(launch_of(attempt_of("b"), script="sleep 0.2"))
        await watched.exits(attempt_of("b"))
    async with opened(world) as watched:
        assert len(await watched.runtime.list()) == 1
        assert all(os.path.exists(f"/proc/{pid}") for pid in pids)
        await stop_and_watch(watched, pids, 50)


@in_loop
async def test_background_processes_are_killed_when_the_task_exits(world: LocalWorld) -> None:
    keeps_record = ESCAPED.replace("exec 9>&-; ", "")
    script = with_child(world, BACKGROUND, "behind") + with_child(world, keeps_record, "escaped")
    async with opened(world) as watched:
        await watched.launch(waiting_after(world, script))
        await world.ready(A, 0)
        handles = [processes.pidfd_open(pid_in(world.directory / f"{name}.pid")) for name in ("behind", "escaped")]
        (found,) = await watched.runtime.list()
        await world.finish(found)
        (exited,) = await watched.exits(A)
        assert exited.exit_code == 0
        for handle in handles:
            assert has_ended(handle)
            os.close(handle)


@pytest.mark.parametrize("resources", [Resources(), Resources(gpu_count=1)], ids=["plain", "with a GPU"])
@pytest.mark.parametrize("is_stopped", [False, True], ids=["ended", "stopped"])
def test_process_with_a_cleared_environment_is_killed_with_its_task(
    tmp_path: Path, resources: Resources, is_stopped: bool
) -> None:
    async def check(world: LocalWorld) -> None:
        async with opened(world) as watched:
            await watched.launch(waiting_after(world, with_child(world, HIDDEN, "hidden"), resources=resources))
            await world.ready(A, 0)
            pid = pid_in(world.directory / "hidden.pid")
            if is_stopped:
                await stop_and_watch(watched, [pid], 0)
                return
            handle = processes.pidfd_open(pid)
            (found,) = await watched.runtime.list()
            await world.finish(found)
            await watched.exits(A)
            assert has_ended(handle)
            os.close(handle)

    asyncio.run(check(LocalWorld(tmp_path)))


@pytest.mark.parametrize("template", [ESCAPED, HIDDEN], ids=["marked", "hidden"])
def test_background_processes_of_other_tasks_are_not_killed(tmp_path: Path, template: str) -> None:
    async def check(world: LocalWorld) -> None:
        async with opened(world) as watched:
            await watched.launch(waiting_after(world, with_child(world, template, "helper")))
            await world.ready(A, 0)
            handle = processes.pidfd_open(pid_in(world.directory / "helper.pid"))
            await watched.launch(launch_of(attempt_of("b"), script="exit 0"))
            await watched.exits(attempt_of("b"))
            assert not has_ended(handle)
            await stop_and_watch(watched, [], 0)
            assert has_ended(handle)
            os.close(handle)

    asyncio.run(check(LocalWorld(tmp_path)))


def test_signals_work_on_a_python_without_pidfd_support(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with subprocess.Popen(["cat"], env={processes.MARK: str(tmp_path)}, stdin=-1, stdout=-1, bufsize=0) as child:
        child.stdin.write(b"started\n")
        child.stdout.readline()  # Popen can return before /proc shows the child's variables.
        with monkeypatch.context() as old:
            old.delattr(os, "pidfd_open", raising=False)
            old.delattr(signal, "pidfd_send_signal", raising=False)
            assert processes.signal_marked({str(tmp_path)}, signal.SIGTERM) == {str(tmp_path)}
        assert child.wait() == -signal.SIGTERM


@pytest.mark.parametrize("is_reused", [False, True])
def test_a_kernel_without_pidfds_gets_a_signal_unless_the_pid_is_reused(tmp_path, monkeypatch, is_reused) -> None:
    class OlderProcess(processes.ProcessStat):
        def __init__(self, pid):
            super().__init__(pid)
            self.start_ticks -= is_reused

    def refuse(pid):
        raise OSError(38, "Function not implemented")

    monkeypatch.setattr(processes, "pidfd_open", refuse)
    monkeypatch.setattr(processes, "ProcessStat", OlderProcess)
    with subprocess.Popen(["cat"], env={processes.MARK: str(tmp_path)}, stdin=-1, stdout=-1, bufsize=0) as child:
        child.stdin.write(b"started\n")
        child.stdout.readline()
        assert bool(processes.signal_marked({str(tmp_path)}, signal.SIGKILL)) != is_reused
    assert child.returncode == (0 if is_reused else -signal.SIGKILL)


def test_a_replica_without_gpus_starts_without_copying_the_supervisor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Count the forks that run Python in the child, each of which doubles the cost of a start."""
    program, forks = tmp_path / "counting_supervisor.py", tmp_path / "forks"
    program.write_text(f"""
import os, pathlib, runpy
forks = []
os.register_at_fork(before=lambda: (forks.append("x"), pathlib.Path({str(forks)!r}).write_text("".join(forks))))
runpy.run_path({supervisor_client._PROGRAM!r}, run_name="__main__")
""")
    monkeypatch.setattr(supervisor_client, "_PROGRAM", str(program))
    attempt = attempt_of("a")

    async def check(world: LocalWorld) -> None:
        async with opened(world) as watched:
            await watched.launch(launch_of(attempt, script='test "$(ps -o sid= -p $$)" -eq $$'))
            assert (await watched.exits(attempt))[0].exit_code == 0

    asyncio.run(check(LocalWorld(tmp_path)))
    assert forks.read_text() == "x"  # The supervisor forks once, to detach.


def test_oom_kills_are_distinguished_from_other_kills(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Check that each OOM kill is attributed to one exit, even if a shell turns the signal into an exit code."""
    counts = iter((7, 8, 8, 9, 10))  # Read at startup, then at each exit that could be an OOM kill.
    monkeypatch.setattr(processes, "oom_kill_count", lambda: next(counts))
    kill = "kill -9 $$"
    scripts = {"direct": kill, "user": kill, "shell": f"sh -c '{kill}'; exit $?", "fails": "exit 3", "last": kill}

    async def kinds() -> dict[str, str]:
        found = {}
        async with opened(LocalWorld(tmp_path)) as watched:
            for name, script in scripts.items():
                await watched.launch(launch_of(attempt_of(name), argv=("sh", "-c", script)))
                (exited,) = await watched.exits(attempt_of(name))
                found[name] = exited.kind
        return found

    assert asyncio.run(kinds()) == {"direct": "oom", "user": "", "shell": "oom", "fails": "", "last": "oom"}


def test_a_kill_by_ffd_is_not_taken_for_an_oom_kill(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def kind(world: LocalWorld) -> str:
        async with opened(world) as watched:
            await launched_waiting(watched, world, A)
            monkeypatch.setattr(processes, "oom_kill_count", lambda: 1 << 40)
            await watched.runtime.stop(A, 1, 0, "error")
            return (await watched.exits(A))[0].kind

    assert asyncio.run(kind(LocalWorld(tmp_path))) == ""


@in_loop
async def test_a_reused_pid_is_never_signalled(world: LocalWorld) -> None:
    """Record the PID of an unrelated process that is a session leader, as a replica would be."""
    foreign = subprocess.Popen(["sleep", "1000"], start_new_session=True)
    runs = world.state_dir / "runs"
    (runs / "live").mkdir(parents=True)
    held = claim(f"{runs}/live/7.a.0.1.0", processes.boot_id())
    os.write(held, f"pid {foreign.pid}\n".encode())
    try:
        async with opened(world) as watched:
            assert await watched.runtime.list() == []
            await watched.exits(A)
            await watched.runtime.stop(A, 1, 0, "cancelled")
            await watched.exits(A, 2)
        assert foreign.poll() is None
    finally:
        os.close(held)
        foreign.kill()
        foreign.wait()


@in_loop
async def test_stop_reason_is_written_before_the_signal_is_sent(world: LocalWorld) -> None:
    code = """
import os, signal, sys

def stopped(number, frame):
    sys.exit(open(os.environ["FFD_STOP_FILE"]).read())

signal.signal(signal.SIGTERM, stopped)
open(sys.argv[1], "w").write("ready")
signal.pause()
"""
    ready = world.directory / "ready"
    os.mkfifo(ready)
    async with opened(world) as watched:
        await watched.launch(launch_of(A, argv=(sys.executable, "-c", code, str(ready))))
        assert await asyncio.to_thread(ready.read_text) == "ready"
        await watched.runtime.stop(A, 1, NEVER_MS, "preempted")
        await watched.exits(A)
    assert log_of(world) == b"preempted\n"


# ------------------------------------------------------------------------------------------------ process environment


@in_loop
async def test_a_task_inherits_no_descriptor_but_its_own(world: LocalWorld) -> None:
    leaky = os.open("/dev/null", os.O_RDONLY)
    os.set_inheritable(leaky, True)
    try:
        code = "import os; print(*os.listdir('/proc/self/fd'))"
        await run(world, launch_of(A, argv=(sys.executable, "-S", "-c", code)))  # -S skips the hook of `ffd stack`
    finally:
        os.close(leaky)
    listing = 3  # The descriptor that os.listdir opens.
    assert sorted(map(int, log_of(world).split())) == [0, 1, 2, listing, RECORD_FD]


@in_loop
async def test_a_task_has_default_signals_a_session_and_no_input(world: LocalWorld) -> None:
    code = """
import os, signal, sys
own = (signal.SIGPIPE, signal.SIGXFSZ)  # Python itself ignores these signals.
ignored = [n for n in range(1, 32) if signal.getsignal(n) == signal.SIG_IGN and n not in own]
blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
print(ignored, blocked, sys.stdin.read() == "", os.getsid(0) == os.getpid())
"""
    previous = signal.signal(signal.SIGUSR1, signal.SIG_IGN)
    mask = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGUSR2})
    try:
        await run(world, launch_of(A, argv=(sys.executable, "-c", code)))
    finally:
        signal.signal(signal.SIGUSR1, previous)
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
    assert log_of(world) == b"[] set() True True\n"


@in_loop
async def test_a_broken_pipe_ends_a_task_as_in_a_login_shell(world: LocalWorld) -> None:
    """Check that tasks do not inherit Python's ignored SIGPIPE."""
    exited = await run(world, launch_of(A, script="set +o pipefail\n{ yes; echo $? >&2; } | head -n 1\n"))
    assert exited.exit_code == 0
    assert b"Broken pipe" not in log_of(world)


@in_loop
async def test_arguments_are_passed_unchanged(world: LocalWorld) -> None:
    arguments = ("", " ", "a b", "-n", "--", "$HOME", "`x`", "*", "é\n\t'\"\\", "x=1")
    code = "import sys; print(ascii(sys.argv[1:]))"
    await run(world, launch_of(A, argv=(sys.executable, "-c", code, *arguments)))
    assert log_of(world).decode() == f"{list(arguments)!a}\n"


@in_loop
async def test_command_is_never_run_as_a_shell_builtin(world: LocalWorld) -> None:
    """Check that `exit` is looked up on PATH. As a builtin, it would end a wrapper shell without an exit record."""
    async with opened(world) as watched:
        await watched.launch(launch_of(A, argv=("exit", "3")))
        await watched.until(lambda reports: len(reports) == 1)
        (failed,) = watched.reports
        assert isinstance(failed, LaunchFailed)
        assert failed.message == "the command exit was not found on the task's PATH"


@in_loop
async def test_output_keeps_every_byte_in_order(world: LocalWorld) -> None:
    code = r"import os; [os.write(n % 2 + 1, bytes((n, 0, 255, 254))) for n in range(256)]"
    await run(world, launch_of(A, argv=(sys.executable, "-c", code)))
    assert log_of(world) == b"".join(bytes((n, 0, 255, 254)) for n in range(256))


@in_loop
async def test_the_shell_adds_nothing_to_the_log_of_a_crash(world: LocalWorld) -> None:
    exited = await run(world, launch_of(A, argv=(sys.executable, "-c", "import os; os.kill(os.getpid(), 11)")))
    assert (exited.signal, exited.exit_code) == (signal.SIGSEGV, -1)
    assert log_of(world) == b""


@in_loop
async def test_failure_report_includes_the_log_tail(world: LocalWorld) -> None:
    exited = await run(world, launch_of(A, script='for k in $(seq 100); do echo "line $k"; done; exit 1'))
    assert exited.tail == "\n".join(f"line {k}" for k in range(81, 101))


@pytest.mark.safety
@in_loop
async def test_python_output_is_not_lost_on_sigkill(world: LocalWorld) -> None:
    """Check that output is unbuffered. By default, Python buffers output to a file and loses it when killed."""
    code = "import os; print('epoch 7'); os.kill(os.getpid(), 9)"
    exited = await run(world, launch_of(A, argv=(sys.executable, "-c", code)))
    assert (exited.signal, exited.tail) == (signal.SIGKILL, "epoch 7")
    assert log_of(world) == b"epoch 7\n"
