"""Cause each fault, and watch the shipped alerts on a real Prometheus that scrapes a leader and a standby.

The daemons share Postgres and run pods on the fake Kubernetes cluster, which has 4 nodes with 8 GPUs. Prometheus
evaluates both the plain rules and the Helm chart's, with each minute shortened to a second.
"""

import asyncio
import contextlib
import json
import re
import tempfile
import time
from pathlib import Path

import anyio
import pytest
import yaml
from support.backup.installation import small_disk
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd
from support.kubernetes.daemon_runs import config_of
from support.kubernetes.fake_nodes import Life
from support.kubernetes.helm_chart import HEAD_NODES, Release
from support.kubernetes.kubernetes_world import fake_world
from support.servers.lifecycle import free_ports
from support.servers.prometheus import Prometheus
from support.waiting import eventually_async

from ffd.plugins.auth.tokens import add_token
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.server, pytest.mark.postgres, pytest.mark.full]

RULES = Path(__file__).parents[2] / "config" / "prometheus" / "alerts.yaml"
MINUTES = {"m": 1, "h": 60, "d": 1_440}
QUIET_S = 35  # longer than FfdIdleGpus needs to fire
MACHINE_ALERTS = {"FfdSlowEventLoop", "FfdDiskSpaceLow"}  # These depend on what else the test machine does.


def shortened(group, name):
    text = re.sub(r"\b(\d+)([mhd])\b", lambda found: f"{int(found[1]) * MINUTES[found[2]]}s", json.dumps(group))
    text = re.sub(r"(\]\)\) > )(600|120|90)\b", r"\1\2 / 60", text)  # the ages of starts and stops, in seconds
    return json.loads(text) | {"name": name}


class Site:
    """The cluster, its daemons and their Prometheus."""

    def __init__(self, world, heads, targets, prometheus):
        self.world = world
        self.leader, self.standby = heads
        self.targets = targets
        self.prometheus = prometheus

    async def ffd(self, *args):
        result = await asyncio.to_thread(run_ffd, *args, "--address", self.leader.address)
        assert result.returncode == 0, result.stderr
        return result.stdout

    async def submit(self, name, life, gpus=8, project="default", **fields):
        self.world.nodes.behave = lambda pod: life
        task = {"command": ["train"], "resources": {"gpus": gpus}, **fields}
        path = self.world.directory / "workflow.json"
        path.write_text(json.dumps({"name": name, "tasks": {"train": task}}))
        await self.ffd("submit", str(path), "--project", project)

    async def until(self, query):
        await eventually_async(lambda: asyncio.to_thread(self.prometheus.query, query), what=query, timeout_s=180)

    async def fires(self, alert, kind=".*"):
        firing = f'ALERTS{{alertname="{alert}",alertstate="firing",kind=~"{kind}"}}'
        await self.until(f"count(count by (release) ({firing})) == 2")

    async def resolves(self, alert, kind=".*"):
        await self.until(f'absent(ALERTS{{alertname="{alert}",kind=~"{kind}"}})')

    @contextlib.contextmanager
    def only(self, *alerts):
        """Check that exactly these alerts fire during the block."""
        start_s = time.monotonic()
        yield
        duration_s = int(time.monotonic() - start_s)
        series = self.prometheus.query(f'count_over_time(ALERTS{{alertstate="firing"}}[{duration_s}s])')
        fired = {each["metric"]["alertname"] for each in series}
        print(f"fired within {duration_s} s: {sorted(fired)}")
        assert fired - MACHINE_ALERTS == set(alerts)


async def busy_and_then_limited(site):
    with site.only():
        await site.submit("busy", Life(waits=True, start_delay_s=0.3, log=("step",)), foreach=list(range(100)))
        await site.until('ffd_pending_gpus{cause="capacity"} > 0')
        for index in range(QUIET_S):
            await anyio.sleep(1)
            await eventually_async(lambda index=index: len(site.world.nodes.started) > index)
            await site.world.nodes.finish(list(site.world.nodes.started)[index])
        await site.ffd("cancel", "busy.1")

        await site.ffd("quota", "set", "small", "gpus=8")
        await site.submit("limited", Life(waits=True), project="small", foreach=[1, 2, 3])
        await site.ffd("quota", "set", "default", "gpu-hours/month=0.01")  # The first workflow has spent it.
        await site.submit("unfunded", Life(waits=True))
        await site.until('ffd_pending_gpus{cause="budget"} == 8')
        await site.until('ffd_pending_gpus{cause="quota"} == 16 and on(instance) ffd_free_gpus == 24')
        await anyio.sleep(QUIET_S)
        assert re.search(r"16 +2 .* the gpus quota of small is used up", await site.ffd("gpus"))

    with site.only("FfdIdleGpus"):
        await site.submit("large", Life(waits=True), project="other", gang=4)
        await site.fires("FfdIdleGpus")
        await site.ffd("cancel", "large.1", "--project", "other")
        await site.resolves("FfdIdleGpus")


async def healthy_and_then_stalled(site):
    endless = Life(waits=True)
    await site.submit("busy", endless, foreach=list(range(10)))
    await site.until('ffd_pending_gpus{cause="capacity"} > 0')
    await site.ffd("cancel", "busy.1")
    await site.until('ffd_unallocated_gpus{class="free"} == 32')

    await site.submit("limited", endless, gpus=1, project="apps", timeout="10h")
    await site.submit("pretrain", endless, project="llm", gang=4)
    await site.submit("finetune", endless, gpus=4, project="vision", foreach=list(range(40)))
    await site.until('min_over_time(ffd_unallocated_gpus{class="reserved"}[5s]) == 31')
    assert not site.prometheus.query('count_over_time(ALERTS{alertname="FfdClusterStalled"}[1h])')  # not even pending
    for project, run in (("vision", "finetune.1"), ("llm", "pretrain.1"), ("apps", "limited.1")):
        await site.ffd("cancel", run, "--project", project)
    await site.until('ffd_unallocated_gpus{class="free"} == 32')

    await site.submit("endpoint", endless, gpus=1, project="apps")
    await site.until('ffd_allocated_gpus{phase="running"} == 1')
    await site.submit("pretrain", endless, project="llm", gang=4)
    await site.submit("passing", Life(), gpus=1, project="vision", foreach=list(range(16)))
    await site.ffd("wait", "passing.1", "--project", "vision")
    await site.submit("behind", endless, gpus=4, project="vision")
    await site.fires("FfdClusterStalled")
    await site.until('increase(ffd_gpu_seconds_total{class="reserved"}[10m]) > 0')
    reservations = await site.ffd("gpus")
    assert re.search(r"31 H100 +4 +pretrain.2/train of llm +unknown +endpoint.1/train of apps", reservations)
    await site.ffd("cancel", "endpoint.1", "--project", "apps")
    await site.resolves("FfdClusterStalled")


@contextlib.contextmanager
def full_log_disk(site):
    filler = site.world.directory / "shared-logs" / "filler"
    with pytest.raises(OSError, match="No space"):
        filler.write_bytes(bytes(8 << 20))
    yield
    filler.unlink()


async def faults(site):
    with site.only("FfdStartsStalled"):
        await site.submit("stalled", Life(fault="ContainerCreating"), gang=3)
        await site.fires("FfdStartsStalled")
        assert re.search(r"H100 +4 +32 +24 +0 +24 +0 +8 ", await site.ffd("gpus"))
        await site.ffd("cancel", "stalled.1")
        await site.resolves("FfdStartsStalled")

    with site.only("FfdStopStuck", "FfdDegraded", "FfdDaemonProblem", "FfdNodeProblem", "FfdManyClosedNodes"):
        await site.submit("stuck", Life(waits=True, is_unkillable=True))
        await site.until('ffd_allocated_gpus{phase="running"} == 8')
        await site.ffd("cancel", "stuck.1")
        await site.fires("FfdStopStuck")
        await site.until('ffd_allocated_gpus{phase="stopping"} == 8')
        await site.fires("FfdDegraded")
        await site.fires("FfdDaemonProblem", "stuck-replica")
        with full_log_disk(site):
            await site.fires("FfdDaemonProblem", "log-directory")
            assert re.search("cannot be killed.*log directory", await site.ffd("daemon", "status"))
        await site.resolves("FfdDaemonProblem", "log-directory")
        await site.fires("FfdManyClosedNodes")  # The stuck pod closes a quarter of this cluster.
        await site.fires("FfdNodeProblem", "stuck-replica")
        await site.world.nodes.finish(list(site.world.nodes.started)[-1])
        await site.resolves("FfdDegraded")
        await site.resolves("FfdStopStuck")
        await site.resolves("FfdManyClosedNodes")
        await site.resolves("FfdNodeProblem")

    with site.only("FfdNodeProblem"):
        await site.world.nodes.offer_gpus("node-0002", 7)
        await site.fires("FfdNodeProblem", "gpu-withdrawn")
        await site.world.nodes.offer_gpus("node-0002", 8)
        await site.resolves("FfdNodeProblem")

    with site.only("FfdDegraded", "FfdDaemonProblem"):
        with full_log_disk(site):
            await site.fires("FfdDegraded")
            await site.fires("FfdDaemonProblem", "log-directory")
        await site.resolves("FfdDegraded")

    with site.only("FfdDaemonDown"):
        site.standby.kill()
        await site.fires("FfdDaemonDown")
        site.prometheus.discover(site.targets[:1])  # as when Kubernetes deletes the pod
        await site.until('count(up{job="ffd"}) == 1')
        await anyio.sleep(2)
        await site.fires("FfdDaemonDown")


async def run(directory, groups, scenario):
    token = add_token(directory / "tokens.toml", "scraper", ["*"], False)
    table = f"""[daemon]
store = "postgres"
tokens_file = "{directory}/tokens.toml"
logs_dir = "{directory}/shared-logs"
"""
    dsn = await asyncio.to_thread(new_database, "alerts")
    rest = f'patience_ms = "30s"\n[postgres]\ndsn = "{dsn}"\n'
    targets = [f"127.0.0.1:{port}" for port in free_ports(2)]
    async with fake_world(directory) as world:
        config = Path(config_of(world))
        config.write_text(config.read_text().replace("[daemon]\n", table) + rest)
        heads = [
            RealDaemon(directory / name, "--config", str(config), "--http", f"http://{target}")
            for name, target in zip("ab", targets, strict=True)
        ]
        try:
            await heads[0].start()
            await heads[1].stand_by()
            with Prometheus(directory / "prometheus", targets, token, groups) as prometheus:
                site = Site(world, heads, targets, prometheus)
                await site.until("count(ffd_leading) == 2")
                await site.resolves("FfdNoLeader")  # It fires until Prometheus has discovered its targets.
                await scenario(site)
        finally:
            for head in heads:
                if head.process is not None and head.process.poll() is None:
                    await asyncio.to_thread(head.kill)


@pytest.mark.parametrize("scenario", [busy_and_then_limited, healthy_and_then_stalled, faults])
def test_alerts_fire_for_real_trouble_only(scenario):
    (plain,) = yaml.safe_load(RULES.read_text())["groups"]
    (chart,) = Release({**HEAD_NODES, "monitoring": {"enabled": True}}).one("PrometheusRule")["spec"]["groups"]
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory, small_disk(Path(directory, "shared-logs"), "4m"):
        anyio.run(run, Path(directory), [shortened(plain, "plain"), shortened(chart, "chart")], scenario)
