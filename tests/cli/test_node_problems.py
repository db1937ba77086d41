"""Take each kind of node problem through its start, a takeover and its end, and check every view."""

import json
from contextlib import asynccontextmanager
from typing import NamedTuple, get_args

import anyio
import pytest
from click.testing import CliRunner
from msgspec.structs import replace
from support.doc_pages import ROOT
from support.waiting import eventually_async

from ffd.cli import main
from ffd.cli.admin import doctor
from ffd.client.client import Client
from ffd.core.row_parts.node_problem import ProblemKind
from ffd.daemon import bootstrap
from ffd.host.config import settings
from ffd.plugins.ports import Node, NodeProblem
from ffd.plugins.runtime.virtual.runtime import VirtualCluster
from ffd.tui import lists

EVIDENCE = "something is wrong"
HEALTHY = Node("sick", "H100", 8, cpu_millis=64_000, memory_bytes=1 << 40)
CLOSED = replace(HEALTHY, taints=("held",), conditions={"held": f"cordoned: {EVIDENCE}"})
ALL_GPUS = json.dumps({"name": "w", "tasks": {"t": {"run": "true", "resources": {"gpus": 8}}}}).encode()


class Case(NamedTuple):
    kind: str
    node: Node
    withheld_count: int
    state: str = "degraded"
    is_failure: bool = True
    blocks: bool = True  # a task that needs all GPUs


def having(node, kind, **fields):
    return kind, replace(node, problems=(NodeProblem(kind, EVIDENCE, **fields),))


CASES = {
    "lost GPU": Case(*having(HEALTHY, "gpu-lost", gpus=(3,)), 1),
    "older plugin": Case("gpu-lost", replace(HEALTHY, lost_gpus=(3,), gpu_problem=EVIDENCE), 1),
    "withdrawn GPU": Case(*having(replace(HEALTHY, gpu_count=7), "gpu-withdrawn", gpu_count=1), 1),
    "stuck process": Case(*having(HEALTHY, "stuck-replica", gpus=(0, 1)), 2),
    "stuck pod": Case(*having(CLOSED, "stuck-replica", gpu_count=8), 8, "cordoned"),
    "lost pod": Case(*having(CLOSED, "lost-replica", gpu_count=8), 8, "cordoned", is_failure=False),
    "CUDA": Case(*having(HEALTHY, "cuda-failed"), 8),
    "warning": Case(*having(HEALTHY, "driver-warning"), 0, blocks=False),
    "slow driver": Case(*having(replace(HEALTHY, gpu_count=0), "gpus-undetected"), 0, is_failure=False),
}


class Site:
    """A cluster of one node that outlives its daemons."""

    def __init__(self, home, monkeypatch):
        self._home = home
        self._node = HEALTHY

        def inventory(cluster):
            self._cluster = cluster
            cluster.nodes = {self._node.name: self._node}
            return (self._node,)

        monkeypatch.setattr(VirtualCluster, "inventory", inventory)
        monkeypatch.setattr(doctor, "CHECKS", ())  # those of this machine

    @asynccontextmanager
    async def daemon(self):
        daemon = {"state_dir": str(self._home / "daemon"), "runtime": "virtual", "pretend": "1x8:H100"}
        built = settings.build({"daemon": daemon, "telemetry": {"log_level": "error"}}, "")
        async with bootstrap.running(built) as self.running, await Client.connect(self.running.address) as self.client:
            await eventually_async(self.client.nodes)
            yield

    async def report(self, node):
        self._node = node
        self._cluster.add_node(node)
        await eventually_async(self.client.nodes, lambda pages: bool(pages[0].problems) == (node is not HEALTHY))

    async def ffd(self, line):
        arguments = ["--address", self.running.address, *line.split()]
        return (await anyio.to_thread.run_sync(CliRunner().invoke, main.main, arguments)).stdout

    async def check_views(self, case, is_sick):
        engine = self.running.daemon.engine
        (page,) = await self.client.nodes()
        dashboard_row = [str(column.text(page, 0)) for column in lists.NODES.columns]
        texts = {
            "nodes": await self.ffd("nodes"),
            "node": await self.ffd("nodes sick"),
            "doctor": await self.ffd("doctor"),
            "dashboard": " ".join(dashboard_row),
            "alerts": " ".join(alert.text for alert in (await engine.overview(bool)).alerts if alert.node),
        }
        assert {view: text.count(EVIDENCE) for view, text in texts.items()} == dict.fromkeys(texts, is_sick)
        for view in ("nodes", "node", "dashboard"):
            assert (case.state if is_sick else "ready") in texts[view]
        assert [(each.kind, each.gpu_count) for each in page.problems] == [(case.kind, case.withheld_count)] * is_sick
        on_map = [node.problems for rack in await engine.racks(bool) for node in rack.nodes]
        assert on_map == [(case.kind,) * is_sick] * bool(page.gpu_count)
        assert f'ffd_node_problems{{kind="{case.kind}"}} {is_sick:d}' in engine.metrics()

        history = [(row.problems, row.failures) for row in (await self.client.node_failures(0)).nodes]
        assert history == [({case.kind: 1}, {})] * case.is_failure
        assert (f"1 {case.kind}" in await self.ffd("nodes --failures")) == case.is_failure
        if case.blocks:
            why = await self.ffd("why w.1/t")
            assert (EVIDENCE in why) == is_sick
            assert "will not start by itself" not in why
        return page.problems

    async def until_succeeded(self):
        await eventually_async(lambda: self.client.get("w.1"), lambda page: page.state == "succeeded")


@pytest.mark.ci_cases(6)
@pytest.mark.anyio
@pytest.mark.slow
@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
async def test_every_view_shows_a_problem_from_its_start_to_its_end(case, home, monkeypatch):
    site = Site(home, monkeypatch)
    async with site.daemon():
        await site.report(case.node)
        await site.client.submit(ALL_GPUS)
        if not case.blocks:
            await site.until_succeeded()
        problems = await site.check_views(case, is_sick=True)
    async with site.daemon():
        assert await site.check_views(case, is_sick=True) == problems
        await site.report(HEALTHY)
        await site.until_succeeded()
        await site.check_views(case, is_sick=False)


def test_every_kind_is_tested_and_documented():
    page = (ROOT / "docs/how-to/node-maintenance.md").read_text()
    assert {case.kind for case in CASES.values() if f"`{case.kind}`" in page} == set(get_args(ProblemKind))


@pytest.mark.anyio
@pytest.mark.slow
async def test_a_lost_node_says_how_to_remove_its_pods(home, monkeypatch):
    site = Site(home, monkeypatch)
    async with site.daemon():
        await site.report(replace(CASES["lost pod"].node, conditions={"held": "lost: not responding"}))
        arguments = ["--address", site.running.address, "nodes"]
        result = await anyio.to_thread.run_sync(CliRunner().invoke, main.main, arguments)
    assert "kubectl delete node" in result.stderr
