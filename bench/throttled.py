"""Check that a daemon with default settings drains a backlog on a tenth of a core, and keeps its lease.

20 projects fill 500 nodes with 4,000 workflows. The daemon then gets 10 ms of CPU time in every 100 ms, and the tasks
start to finish. The limit is a cgroup quota, as in a container. Without permission to create a cgroup, the benchmark
stops and continues the process with signals instead.
"""

import signal
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import anyio

from bench.daemon import Daemon
from bench.full_cluster.deployment import deployed
from bench.full_cluster.nodes import Nodes
from bench.full_cluster.programs import Programs
from bench.full_cluster.workload import PROJECTS, submissions
from bench.table import show
from bench.task_cost import process_cpu_s

NODES_COUNT, UNIT_S = 500, 2.0
QUOTA_US, PERIOD_US = 10_000, 100_000
LIMIT_S_PER_WORKFLOW = 0.3  # the run ends after this long, even if workflows remain
SAMPLE_S = 3.0
# For cgroup v1 and v2: the controller's name in /proc/PID/cgroup, and the files that set the quota.
QUOTA_FILES = {
    "cpu": {"cpu.cfs_period_us": f"{PERIOD_US}", "cpu.cfs_quota_us": f"{QUOTA_US}"},
    "": {"cpu.max": f"{QUOTA_US} {PERIOD_US}"},
}


@contextmanager
def cgroup_quota(pid: int) -> Iterator[None]:
    """Move a process into a new child of its cgroup, which has the quota. Raise OSError if that is not allowed."""
    lines = [line.split(":", 2) for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines()]
    paths = {name: path for _, names, path in lines for name in names.split(",")}
    controller = "cpu" if "cpu" in paths else ""
    parent = Path("/sys/fs/cgroup", controller, paths.get(controller, "").lstrip("/"))
    group = parent / f"ffd-bench-{pid}"
    group.mkdir()
    try:
        for name, text in {**QUOTA_FILES[controller], "cgroup.procs": str(pid)}.items():
            with (group / name).open("r+") as file:
                file.write(text)
        yield
    finally:
        with suppress(OSError):
            (parent / "cgroup.procs").write_text(str(pid))
        group.rmdir()


@contextmanager
def stop_and_continue(daemon: Daemon) -> Iterator[None]:
    """Stop the daemon whenever it has used more than its share of the time so far."""
    process, is_over = daemon.process, threading.Event()
    assert process is not None

    def regulate() -> None:
        start_s, start_cpu_s = time.monotonic(), process_cpu_s(process.pid)
        while not is_over.wait(QUOTA_US / 1e6):
            due_s = start_s + (process_cpu_s(process.pid) - start_cpu_s) * PERIOD_US / QUOTA_US
            process.send_signal(signal.SIGSTOP)
            is_over.wait(due_s - time.monotonic())
            process.send_signal(signal.SIGCONT)

    thread = threading.Thread(target=regulate)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


@contextmanager
def throttled(daemon: Daemon) -> Iterator[str]:
    """Limit the daemon to a tenth of a core, and yield the method's name."""
    assert daemon.process is not None
    with ExitStack() as stack:
        try:
            stack.enter_context(cgroup_quota(daemon.process.pid))
            method = "a cgroup quota"
        except OSError:
            stack.enter_context(stop_and_continue(daemon))
            method = "signals"
        yield method


async def measure(count: int) -> list[tuple[str, str, str]]:
    programs = Programs(UNIT_S, uses_sdk=False)
    async with deployed(Nodes(programs.run), NODES_COUNT) as site:
        workload = submissions(count)
        for project in PROJECTS:
            await site.users[project].submit_many([each for each in workload if each.project == project])
        first = last = await site.metrics()
        start_s, start_cpu_s, most_queued = time.monotonic(), site.daemon.cpu_s(), 0.0
        with throttled(site.daemon) as method:
            programs.released.set()
            while (last["ffd_live_workflows"] or not last["ffd_leading"]) and (
                time.monotonic() - start_s < count * LIMIT_S_PER_WORKFLOW
            ):
                await anyio.sleep(SAMPLE_S)
                last = await site.metrics()
                most_queued = max(most_queued, last["ffd_inbox_depth"])
        run_s, cpu_s = time.monotonic() - start_s, site.daemon.cpu_s() - start_cpu_s
        ended_count = count - (await site.admin.status()).workflow_count
    inputs, commits, terms = (
        last[name] - first[name] for name in ("ffd_inputs_total", "ffd_commits_total", "ffd_reigns_total")
    )
    return [
        ("CPU use", f"{cpu_s / run_s:.0%} of a core", f"limited by {method}"),
        ("workflows finished", f"{ended_count:,} of {count:,}", f"in {run_s:.0f} s"),
        ("CPU per finished workflow", f"{cpu_s * 1e3 / max(1, ended_count):.1f} ms", ""),
        ("inputs per commit", f"{inputs / max(1, commits):.0f}", ""),
        ("queued inputs at the end", f"{last['ffd_inbox_depth']:,.0f}", f"at most {most_queued:,.0f}"),
        ("lease", "kept" if last["ffd_leading"] and not terms else "LOST", ""),
    ]


def main(count: str = "4000") -> None:
    show(anyio.run(measure, int(count)))
