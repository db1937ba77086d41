"""A local task's log has everything that it printed, however it opened its output."""

import asyncio
import os
import resource
from pathlib import Path

import msgspec
import pytest
from support.conformance.runtime_worlds import A, LocalWorld, in_loop, launch_of, log_of, run, supervisor_pid

from ffd.core.spec import Resources
from ffd.plugins.runtime.local import log_pipes, supervisor_client
from ffd.portable import masker
from ffd.testing.conformance.runtime import Wish, attempt_of, opened

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

THOUSAND = "".join(f"{number}\n" for number in range(1, 1001))
# Each script prints the line `5`.
REOPENINGS = (
    "echo 5 > /dev/stderr",
    "echo 5 > /dev/stdout",
    "n=$(echo 5 | tee /dev/stderr)",
    "echo 5 1<> /proc/self/fd/2",
    "echo 5 | dd of=/dev/fd/1 status=none",
)
SCRIPT = "\n".join(("seq 1000", *REOPENINGS, "echo end"))
SCRIPT_PATH = [os.path.dirname(module.__file__) for module in (log_pipes, masker)]
EXPECTED = (THOUSAND + "5\n" * len(REOPENINGS) + "end\n").encode()


def patch_supervisor(directory: Path, monkeypatch: pytest.MonkeyPatch, code: str) -> None:
    """Make the supervisor's process run `code` first."""
    program = directory / "patched_supervisor.py"
    program.write_text(f"{code}\nimport runpy\nrunpy.run_path({supervisor_client._PROGRAM!r}, run_name='__main__')\n")
    monkeypatch.setattr(supervisor_client, "_PROGRAM", str(program))


@pytest.mark.parametrize("gpu_count", [0, 1])  # A task with GPUs is started with fork.
def test_reopening_the_output_loses_nothing(tmp_path: Path, gpu_count: int) -> None:
    world = LocalWorld(tmp_path)
    asyncio.run(run(world, launch_of(A, script=SCRIPT, resources=Resources(gpu_count=gpu_count))))
    assert log_of(world) == EXPECTED


@in_loop
async def test_output_is_copied_while_no_daemon_runs(world: LocalWorld) -> None:
    launch = world.order(A, Wish(waits=True))
    script = launch.script.replace("exit 0", f"head -c 1000000 /dev/zero\n{SCRIPT}")  # more than a pipe holds
    async with opened(world) as watched:
        await watched.launch(msgspec.structs.replace(launch, script=script))
        await world.ready(A, 0)
        (found,) = await watched.runtime.list()
    await world.finish(found)
    async with opened(world) as watched:
        await watched.runtime.list()
        assert (await watched.exits(A))[0].exit_code == 0
    assert log_of(world) == bytes(1_000_000) + EXPECTED


def test_supervisor_of_an_earlier_version_loses_nothing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Such a supervisor announces no pipes, although a later one may have left its file behind."""
    old = f"""
import sys
sys.path += {SCRIPT_PATH}
import log_pipes
log_pipes.announce_capacity = lambda: print(1000, file=open(log_pipes.CAPACITY_FILE, "w"), flush=True)
del log_pipes.LogPipes.open
"""
    patch_supervisor(tmp_path, monkeypatch, old)
    world = LocalWorld(tmp_path)
    exited = asyncio.run(run(world, launch_of(A, script=f"{SCRIPT}\nexit 3")))
    assert (exited.exit_code, log_of(world)) == (3, EXPECTED)


def test_replicas_can_outnumber_the_descriptor_limits(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    patch_supervisor(tmp_path, monkeypatch, "import resource\nresource.setrlimit(resource.RLIMIT_NOFILE, (40, 104))")
    world, attempts = LocalWorld(tmp_path), [attempt_of("a", item=item) for item in range(43)]

    async def check() -> None:
        async with opened(world) as watched:
            for attempt in attempts:
                launch = world.order(attempt, Wish(waits=True))
                script = f"ulimit -n\necho 5 > /dev/stderr\n{launch.script}"
                await watched.launch(msgspec.structs.replace(launch, script=script))
                await world.ready(attempt, 0)
            assert resource.prlimit(supervisor_pid(world), resource.RLIMIT_NOFILE) == (40, 104)
            for found in await watched.runtime.list():
                await world.finish(found)
                await watched.exits(found.attempt)

    asyncio.run(check())
    assert {log_of(world, attempt) for attempt in attempts} == {b"40\n5\n"}


def test_output_that_cannot_be_written_is_reported_in_the_log(tmp_path: Path) -> None:
    log, pipes = tmp_path / "log", log_pipes.LogPipes(log_pipes.Poller())
    log.symlink_to("/dev/full")
    writer = pipes.open(str(log), {})
    os.write(writer, b"lost\n")
    pipes.drain(str(log))
    log.unlink()
    log.touch()
    os.write(writer, b"kept\n")
    os.close(writer)
    pipes.drain(str(log))
    assert log.read_text() == "\nffd: 5 bytes of output were lost because the log could not be written\nkept\n"
    assert not pipes.logs


@in_loop
async def test_long_script_is_deleted_when_its_replica_exits(world: LocalWorld) -> None:
    await run(world, launch_of(A, script=f"wc -c < $0 # {'x' * 10_000}"))
    assert int(log_of(world)) > 10_000
    assert not list(world.state_dir.rglob("*.script"))


SLOW_FILTER = "exec > >(sleep 0.2; cat) 2>&1\nseq 1000\nexit 3"


@pytest.mark.parametrize("reader", ["supervisor", "supervisor with GPUs", "mask_secrets"])
def test_filter_of_the_output_may_finish(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reader: str) -> None:
    if reader == "mask_secrets":
        monkeypatch.setattr(supervisor_client, "read_capacity", lambda root: 0)
    world, resources = LocalWorld(tmp_path), Resources(gpu_count=int("GPUs" in reader))
    exited = asyncio.run(run(world, launch_of(A, script=SLOW_FILTER, resources=resources)))
    assert (exited.exit_code, log_of(world)) == (3, THOUSAND.encode())


@in_loop
async def test_filter_that_never_finishes_is_killed_and_delays_no_other_replica(world: LocalWorld) -> None:
    other = attempt_of("b")
    async with opened(world) as watched:
        script = "exec > >(cat; echo $BASHPID; exec sleep 1000)\nsleep 0.1"
        await watched.launch(launch_of(A, script=script, resources=Resources(gpu_count=1)))
        await watched.launch(launch_of(other, script="sleep 0.2; exit 4"))
        assert (await watched.exits(other))[0].exit_code == 4
        assert (await watched.exits(A))[0].exit_code == 0
    assert not os.path.exists(f"/proc/{int(log_of(world))}")


def test_burst_of_non_blocking_writes_fits_in_the_pipe(tmp_path: Path) -> None:
    pipes = log_pipes.LogPipes(log_pipes.Poller())
    (log := tmp_path / "log").touch()
    writer = pipes.open(str(log), {})
    os.set_blocking(writer, False)
    os.write(writer, bytes(1_000_000))
    os.close(writer)
    pipes.drain(str(log))
    assert log.stat().st_size == 1_000_000


def test_filter_that_has_not_moved_its_pipe_to_stdin_yet_may_finish(tmp_path: Path) -> None:
    world = LocalWorld(tmp_path)
    asyncio.run(run(world, launch_of(A, script="exec 5< <(echo late)\nexec 63<&5\n{ sleep 0.2; cat <&63; } &")))
    assert log_of(world) == b"late\n"


# Like a job that a busy machine runs late, this one is still runnable and has no pipe when the script exits.
LATE_JOB = """{
  while read -r _ _ state _ </proc/$$/stat && [ $state != Z ]; do :; done 2>/dev/null
  for ((n = 0; n < 10000; n++)); do :; done
  %s
} &"""


@pytest.mark.parametrize("reader", ["supervisor", "mask_secrets"])
def test_filter_that_has_not_connected_its_pipe_yet_may_finish(tmp_path: Path, monkeypatch, reader: str) -> None:
    if reader == "mask_secrets":
        monkeypatch.setattr(supervisor_client, "read_capacity", lambda root: 0)
    world = LocalWorld(tmp_path)
    asyncio.run(run(world, launch_of(A, script="exec 5< <(echo late)\n" + LATE_JOB % "exec cat <&5")))
    assert log_of(world) == b"late\n"


def test_late_job_that_is_no_filter_is_killed_once_it_has_started(tmp_path: Path, monkeypatch) -> None:
    code = f"import sys; sys.path += {SCRIPT_PATH}\nimport log_pipes"
    patch_supervisor(tmp_path, monkeypatch, f"{code}\nlog_pipes.FILTER_WAIT_S = 1000")
    world = LocalWorld(tmp_path)
    exited = asyncio.run(run(world, launch_of(A, script=LATE_JOB % "echo $BASHPID; exec sleep 1000")))
    assert exited.exit_code == 0 and log_of(world).strip().isdigit()


@pytest.mark.parametrize("has_secret", [False, True])
def test_lost_output_is_reported_with_the_exit(tmp_path: Path, has_secret: bool) -> None:
    world = LocalWorld(tmp_path)
    launch = launch_of(A, script='ln -sf /dev/full "${FFD_STOP_FILE%.stop}.log"; seq 1000')
    if has_secret:
        launch = msgspec.structs.replace(launch, secrets={"KEY": "hub/key"}, secret_values={"KEY": "hunter-22"})
    for _ in range(2):  # The second runtime reads the replica's record.
        exited = asyncio.run(run(world, launch))
        warning = exited.artifact_warnings["lost log"]
        assert warning.startswith(f"{len(THOUSAND)} bytes of output were lost") and warning in exited.tail
