"""Run a workload of /bin/true processes on Ray or HyperQueue, four at a time. `bench.peers` starts this script.

    python driver.py ray|hyperqueue chain|fanout COUNT

The script runs the workload once as a warm-up, prints a line and waits for a line of input. It then runs the workload
again and prints the number of tasks and the elapsed seconds. It does not import ffd.
"""

import fcntl
import os
import socket
import struct
import sys
import tempfile
import time
from collections.abc import Callable
from typing import Any

CONCURRENCY = 4
WARMUP_PAUSE_S = 1.0
SIOCSIFFLAGS, IFF_UP = 0x8914, 1

Graph = list[list[int]]  # For each task, the indexes of the earlier tasks that it needs.
Engine = Callable[[Graph], float]  # Runs a graph and returns the elapsed seconds.

WORKLOADS: dict[str, Callable[[int], Graph]] = {
    "chain": lambda count: [[], *([index] for index in range(count - 1))],
    "fanout": lambda count: [[], *([0] for _ in range(count)), list(range(1, count + 1))],
}


def start_ray() -> Engine:
    """Start Ray, which keeps its state in memory. Its Python workers start the processes, without log files."""
    os.environ["RAY_USAGE_STATS_ENABLED"] = "0"
    import ray

    ray.init(num_cpus=CONCURRENCY, include_dashboard=False, _node_ip_address="127.0.0.1", _temp_dir=os.getcwd())

    @ray.remote
    def true(*needs: None) -> None:
        _, status = os.waitpid(os.posix_spawn("/bin/true", ["/bin/true"], {}), 0)
        assert status == 0

    def run(graph: Graph) -> float:
        start = time.perf_counter()
        results: list[Any] = []
        for needs in graph:
            results.append(true.remote(*(results[index] for index in needs)))
        ray.get(results[-1])
        return time.perf_counter() - start

    return run


def start_hyperqueue() -> Engine:
    """Start HyperQueue without a journal. Its worker starts the processes, without log files."""
    from hyperqueue import Job
    from hyperqueue.cluster import LocalCluster, WorkerConfig

    cluster = LocalCluster(os.getcwd(), WorkerConfig(cores=CONCURRENCY))
    client = cluster.client()

    def run(graph: Graph) -> float:
        # `wait_for_jobs` polls slowly, so the run is timed by the creation of the last task's log file.
        last_log = f"{tempfile.mkdtemp(dir=os.path.dirname(cluster.cluster.server_dir))}/log"
        job = Job()
        for number, needs in enumerate(graph, start=1):
            log = last_log if number == len(graph) else None
            job.program(["/bin/true"], deps=[job.tasks[index] for index in needs], stdout=log, stderr=None)
        start = time.time()
        client.wait_for_jobs([client.submit(job)])
        return os.stat(last_log).st_mtime - start

    return run


def main(engine: str, workload: str, count: str) -> None:
    results = open(os.dup(1), "w", buffering=1)  # noqa: SIM115 - open until the process ends
    os.dup2(2, 1)  # The engines print messages of their own.
    with socket.socket() as sock:  # The loopback interface of a new network namespace is down.
        fcntl.ioctl(sock, SIOCSIFFLAGS, struct.pack("16sH22x", b"lo", IFF_UP))
    graph = WORKLOADS[workload](int(count))
    run = {"ray": start_ray, "hyperqueue": start_hyperqueue}[engine]()
    run(graph)
    time.sleep(WARMUP_PAUSE_S)
    print("ready", file=results)
    input()
    print(len(graph), run(graph), file=results)
    input()  # The caller reads the CPU time of the processes and then kills them.


if __name__ == "__main__":
    main(*sys.argv[1:])
