"""Measure what ffd's pods cost a real control plane, against bare pods and Indexed Jobs.

The daemon has the Helm chart's settings for one head node: TLS, task tokens, the sidecar and SQLite. The fake nodes
give each pod an address, and both endpoint controllers run. The contenders take turns, in reverse order every other
round. A ratio is the median of the rounds' ratios.

    restart     from one rank's failure until the last new rank runs, including ffd's default backoff of a second
    hand-over   from a gang's success until the last rank of the next gang runs
    fan-out     from the submission until the last pod has succeeded

Requests, bytes and CPU time also include the removal of the finished pods. At the end, small tasks run one at a time,
in an empty cluster and beside running gangs of 4.

`pod_cost rounds=1 gang=32 fanout=50 neighbors=40` is smaller, and 0 rounds or neighbors skips that part.
`ffd=PATH` measures the `ffd` command of another release.
"""

import asyncio
import os
import time
from collections import defaultdict
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from unittest.mock import patch

import msgspec

from bench.daemon import Daemon, scratch
from bench.kubernetes import NotInstalled
from bench.pod_cost.cluster import Cluster, running_cluster
from bench.pod_cost.contenders import Ffd, IndexedJobs, MinimalClient, Work
from bench.sidecar_logs import configure
from bench.table import show, verdict

TIME_TARGET, RESTART_TARGET_KB, NEIGHBORS_TARGET = 2.5, 70, 1.2
SMALL_TASKS = {"single task": Work(1, gpus=1), "gang of 4": Work(4, gpus=1)}
SMALL_RUNS_COUNT = 4
PATIENCE_S = 300.0

Contender = MinimalClient | Ffd


class Options(msgspec.Struct, forbid_unknown_fields=True):
    rounds: int = 3
    gang: int = 128
    fanout: int = 500
    neighbors: int = 400
    ffd: str = ""


@dataclass
class Cost:
    """The seconds that a step took, and what it cost for each pod."""

    began_s: float
    elapsed_s: float = 0
    with_cleanup_s: float = 0
    requests: float = 0
    etcd_kb: float = 0
    daemon_cpu_ms: float = 0

    def stop_clock(self) -> None:
        self.elapsed_s = time.monotonic() - self.began_s


@asynccontextmanager
async def metered(cluster: Cluster, daemon: Daemon, pods_count: int) -> AsyncIterator[Cost]:
    """Measure a step until `pods_count` pods are gone and the control plane is quiet."""
    cluster.pods.counts.clear()
    requests_count = await cluster.requests_count()
    written_bytes = await cluster.written_bytes()
    cpu_s = daemon.cpu_s()
    cost = Cost(time.monotonic())
    async with asyncio.timeout(PATIENCE_S):
        yield cost
        await cluster.pods.all_reached("gone", pods_count)
        cost.with_cleanup_s = time.monotonic() - cost.began_s
        await cluster.until_quiet()
    cost.daemon_cpu_ms = (daemon.cpu_s() - cpu_s) * 1000 / pods_count
    cost.etcd_kb = (await cluster.written_bytes() - written_bytes) / 1000 / pods_count
    cost.requests = (await cluster.requests_count() - requests_count) / pods_count


@asynccontextmanager
async def running(cluster: Cluster, contender: Contender, gang: Work, copies: int = 1) -> AsyncIterator[None]:
    """Keep copies of a gang running during the block."""
    cluster.pods.counts.clear()
    for _ in range(copies):
        await contender.start(gang)
    await cluster.pods.all_reached("Running", copies * gang.size)
    await cluster.until_quiet()
    yield
    cluster.pods.counts.clear()
    cluster.end_newest(copies * gang.size, exit_code=0)
    await cluster.pods.all_reached("Succeeded", copies * gang.size)
    await contender.remove_oldest()
    await cluster.pods.all_reached("gone", copies * gang.size)
    await cluster.until_quiet()


async def one_round(cluster: Cluster, daemon: Daemon, contender: Contender, options: Options) -> dict[str, Cost]:
    gang = Work(options.gang, gpus=8)
    async with running(cluster, contender, gang):
        async with metered(cluster, daemon, gang.size) as restart:
            cluster.end_newest(1, exit_code=1)
            await contender.restart(gang)
            await cluster.pods.all_reached("Running", gang.size)
            restart.stop_clock()
        await contender.queue(gang)
        async with metered(cluster, daemon, gang.size) as hand_over:
            cluster.end_newest(gang.size, exit_code=0)
            await contender.hand_over(gang)
            await cluster.pods.all_reached("Running", gang.size)
            hand_over.stop_clock()
            await contender.remove_oldest()
    async with metered(cluster, daemon, options.fanout) as fan_out:
        await contender.start(Work(options.fanout, gpus=1, is_gang=False))
        await cluster.pods.all_reached("Succeeded", options.fanout)
        fan_out.stop_clock()
        await contender.remove_oldest()
    return {"restart": restart, "hand-over": hand_over, "fan-out": fan_out}


async def compare(cluster: Cluster, ffd: Ffd, options: Options) -> None:
    contenders: list[Contender] = [MinimalClient(cluster), ffd, IndexedJobs(cluster)]
    steps: dict[str, dict[str, list[Cost]]] = defaultdict(lambda: defaultdict(list))
    memory_mib = [ffd.daemon.rss_bytes() >> 20]
    for _ in range(options.rounds):
        for contender in contenders:
            for step, cost in (await one_round(cluster, ffd.daemon, contender, options)).items():
                steps[step][contender.name].append(cost)
        memory_mib.append(ffd.daemon.rss_bytes() >> 20)
        contenders.reverse()
    for step, costs in steps.items():
        show_step(step, costs)
    show([("daemon memory at the start and after each round", f"{', '.join(map(str, memory_mib))} MiB", "")])


def show_step(step: str, costs: dict[str, list[Cost]]) -> None:
    rows = []
    for name, rounds in costs.items():
        remark = (
            f"{median(each.with_cleanup_s for each in rounds):.1f} s with cleanup; for each pod "
            f"{median(each.requests for each in rounds):.1f} requests, {median(each.etcd_kb for each in rounds):.0f} KB"
        )
        rows.append((f"{step}: {name}", f"{median(each.elapsed_s for each in rounds):.1f} s", remark))
    own = costs[Ffd.name]
    for name in (MinimalClient.name, IndexedJobs.name):
        ratios = [ours.elapsed_s / theirs.elapsed_s for ours, theirs in zip(own, costs[name], strict=True)]
        outcome = verdict(median(ratios), TIME_TARGET, less=True) if name == MinimalClient.name else ""
        remark = f"{min(ratios):.2f} to {max(ratios):.2f}  {outcome}"
        rows.append((f"{step}: ffd against the {name}", f"{median(ratios):.2f}", remark))
    rows.append((f"{step}: daemon CPU for each pod", f"{median(each.daemon_cpu_ms for each in own):.1f} ms", ""))
    if step == "restart":
        kb = median(each.etcd_kb for each in own)
        rows.append(("restart: etcd bytes for each pod", f"{kb:.0f} KB", verdict(kb, RESTART_TARGET_KB, less=True)))
    show(rows)


async def small_task_cost(cluster: Cluster, ffd: Ffd, work: Work, runs_count: int = SMALL_RUNS_COUNT) -> Cost:
    async with metered(cluster, ffd.daemon, runs_count * work.size) as cost:
        for run in range(1, runs_count + 1):
            await ffd.start(work)
            await cluster.pods.all_reached("Running", run * work.size)
            await cluster.until_quiet()  # Otherwise the endpoint controllers could skip the pods.
            cluster.end_newest(work.size, exit_code=0)
            await cluster.pods.all_reached("gone", run * work.size)
    return cost


async def compare_with_neighbors(cluster: Cluster, ffd: Ffd, count: int, has_gang_services: bool) -> None:
    names = ["gang of 4"] if has_gang_services else list(SMALL_TASKS)
    alone = {name: await small_task_cost(cluster, ffd, SMALL_TASKS[name]) for name in names}
    async with running(cluster, ffd, SMALL_TASKS["gang of 4"], copies=count // 4):
        for name, empty in alone.items():
            busy = await small_task_cost(cluster, ffd, SMALL_TASKS[name])
            ratio = busy.etcd_kb / empty.etcd_kb
            label = f"{name}{' with gang_services' * has_gang_services}: bytes beside {count} pods, against none"
            remark = (
                f"{busy.etcd_kb:.0f} and {empty.etcd_kb:.0f} KB, {busy.requests:.1f} and {empty.requests:.1f} requests"
            )
            has_target = has_gang_services or name == "single task"
            outcome = verdict(ratio, NEIGHBORS_TARGET, less=True) if has_target else ""
            show([(label, f"{ratio:.2f}", f"{remark}  {outcome}")])


@asynccontextmanager
async def running_ffd(cluster: Cluster, daemon: Daemon) -> AsyncIterator[Ffd]:
    try:
        await daemon.start()
        async with daemon.client() as client:
            ffd = Ffd(daemon, client)
            await small_task_cost(cluster, ffd, SMALL_TASKS["gang of 4"], 1)  # This creates the shared objects.
            yield ffd
    finally:
        daemon.stop()


async def measure(directory: Path, options: Options) -> None:
    async with running_cluster(directory, options.gang) as cluster:
        daemon = configure(directory)
        daemon.executable = options.ffd
        async with running_ffd(cluster, daemon) as ffd:
            await compare(cluster, ffd, options)
            if not options.neighbors:
                return
            await compare_with_neighbors(cluster, ffd, options.neighbors, has_gang_services=False)
        with (directory / "ffd.toml").open("a") as config:
            config.write("gang_services = true\n")
        async with running_ffd(cluster, daemon) as ffd:
            await compare_with_neighbors(cluster, ffd, options.neighbors, has_gang_services=True)


def main(*arguments: str) -> None:
    options = msgspec.convert(dict(each.partition("=")[::2] for each in arguments), Options, strict=False)
    if options.neighbors + 4 > 8 * options.gang:
        raise SystemExit("the neighbors do not fit on the gang's nodes; lower `neighbors` or raise `gang`")
    # The daemon and the sidecars get OpenSSL's defaults, as in ffd's image. A host's configuration may prefer P-384,
    # which makes each sidecar's handshake several times as expensive.
    openssl_config = os.environ.get("OPENSSL_CONF", os.devnull)
    with scratch() as directory, patch.dict(os.environ, OPENSSL_CONF=openssl_config):
        try:
            asyncio.run(measure(Path(directory), options))
        except NotInstalled as error:
            print(f"skipped: {error}")
