"""Test when a silent worker loses its lease, on a virtual clock."""

import asyncio
import math
import os
from types import SimpleNamespace

import pytest

import ffd
from ffd.core.model import AttemptId, Node
from ffd.core.reports import ReplicaExited
from ffd.plugins.runtime.slurm import layout, outage, protocol, workers
from ffd.plugins.runtime.slurm.job import Job
from ffd.plugins.runtime.slurm.listener import Listener
from ffd.plugins.runtime.slurm.replicas import _left_by

pytestmark = pytest.mark.safety

LEASE_S, LIMIT_S, END_S, NEVER = 16, 100, 130, math.inf


def node(*, heard_from_s=NEVER, dies_at_s=NEVER, stops_at_s=NEVER, revoked_at_s=NEVER):
    return SimpleNamespace(**locals())


CASES = {
    "an outage": [node(heard_from_s=60), node(heard_from_s=60), node(heard_from_s=70)],
    "the only node is cut off": [node(heard_from_s=60)],
    "most nodes are cut off": [node(heard_from_s=0), node(heard_from_s=60), node(heard_from_s=60)],
    "half of the nodes are cut off": [node(heard_from_s=0), node(revoked_at_s=LEASE_S)],
    "the only node dies": [node(dies_at_s=0, revoked_at_s=LEASE_S)],
    "a node dies in an outage": [node(heard_from_s=60), node(dies_at_s=30, revoked_at_s=30 + LEASE_S)],
    "a node does not return": [node(heard_from_s=60), node(revoked_at_s=60 + LEASE_S)],
    "a task is cancelled in an outage": [node(heard_from_s=60), node(stops_at_s=30, revoked_at_s=30 + LEASE_S)],
    "an outage does not end": [node(revoked_at_s=LIMIT_S + LEASE_S)],
}


@pytest.mark.parametrize("case", CASES)
def test_only_an_outage_extends_the_lease_of_a_live_worker(case, tmp_path, monkeypatch):
    clock = SimpleNamespace(now_s=0, monotonic=lambda: clock.now_s)
    for module in (outage, workers):
        monkeypatch.setattr(module, "time", clock)
    monkeypatch.setattr(outage, "LIMIT_S", LIMIT_S)
    nodes = {f"n{number}": each for number, each in enumerate(CASES[case])}
    job = Job("job", str(tmp_path), protocol.Request(protocol.Size(Node("pool"), len(nodes), 0), 0, 1000 * LEASE_S, 0))
    for host in nodes:
        hello = protocol.Hello("job", host, host, ffd.__version__, Node(host), False)
        job.workers[host] = workers.Worker("job", host, str(tmp_path / host), hello)
        (tmp_path / f"{host}{layout.LEASE}").touch()
    replicas = SimpleNamespace(is_stopping_all=lambda worker: clock.now_s >= nodes[worker.host].stops_at_s)
    listener = Listener(None, None, SimpleNamespace(jobs={"job": job}), replicas, {}, print, lambda: None)
    problems = []

    async def pass_time():
        for now_s in range(END_S):
            clock.now_s = now_s
            for host, worker in job.workers.items():
                if now_s >= nodes[host].heard_from_s:
                    worker.heard_at_s = now_s
                elif now_s < nodes[host].dies_at_s and not worker.is_revoked:
                    os.utime(f"{worker.files}{layout.LEASE}", (now_s, now_s))
            await listener.check_workers()
            problems.append(listener.outage.problem)

    asyncio.run(pass_time())
    expected_s = [each.revoked_at_s for each in nodes.values()]
    assert [worker.revoked_at_s for worker in job.workers.values()] == pytest.approx(expected_s, abs=2)
    assert bool(problems[LEASE_S]) == (LEASE_S not in expected_s)
    assert not problems[-1]


@pytest.mark.parametrize(
    ("is_revoked", "saved_kind", "kind"),
    [(False, "preempted", "preempted"), (True, "preempted", "node-lost"), (True, None, "node-lost"), (True, "", "")],
)
def test_the_release_of_a_lost_node_is_no_preemption(is_revoked, saved_kind, kind, tmp_path):
    hello = None if is_revoked else protocol.Hello("job", "n0", "n0", ffd.__version__, Node("n0"), False)
    worker, key = workers.Worker("job", "n0", str(tmp_path / "n0"), hello), (AttemptId(1, "a", 0, 1), 0)
    (tmp_path / f"n0{layout.NOTICE}").touch()
    asyncio.run(worker.check(LEASE_S, True, workers.JobFiles(str(tmp_path))))
    if saved_kind is not None:
        worker.saved_exits[key] = ReplicaExited(*key, kind=saved_kind)
    assert _left_by(worker, key).kind == kind
