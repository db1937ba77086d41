"""Tests for usage accounting: exact totals, their size limits, and agreement with the simulator."""

import random
from pathlib import Path

import pytest

from ffd.core.commands import Cancel, Drain
from ffd.core.model import Attempt, Node, Place
from ffd.core.quota import accounting
from ffd.core.quota.accounting import DAY_MS, HOUR_MS, UsageLedger
from ffd.core.spec import Checkpoint, Resources
from ffd.simulate.inventory import read_nodes
from ffd.simulate.result import result_of
from ffd.simulate.scenario import Scenario, read_workload, start
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.usage import DIMENSIONS, grouped, usage_report, with_gpu_hours
from ffd.views.workflows import workflow_page

NOON_MS = 20_000 * DAY_MS + 12 * HOUR_MS
WORKLOAD = """\
seed: 3
for: 12h
arrivals: {per_hour: 8}
tenants: {a: {share: 3}, b: {share: 1, quota: {gpus: 6}}}
jobs:
  - {share: 4, name: small, duration: {exponential: {mean: 90m}}, task: {resources: {gpus: 0.5}, retry: 1}}
  - {share: 2, name: wide, duration: 3h, priority: 300, task: {resources: {gpus: 2}, gang: 2, checkpoint: true}}
  - {share: 1, name: urgent, duration: 1h, priority: 900, task: {resources: {gpus: 4}}}
failures: {rate: 0.2}
"""


def report(world: Cluster, since_at_ms: int = 0) -> dict[tuple[str, str, str], tuple[float, float, float]]:
    rows = grouped(usage_report(world.state, since_at_ms, world.now_ms).rows, DIMENSIONS)
    return {(r.project, r.user, r.model): (r.gpu_hours, r.preempted_gpu_hours, r.failed_gpu_hours) for r in rows}


def lasting(hours: float, **fields: object) -> Behaviour:
    return Behaviour(start_ms=0, stop_ms=0, run_ms=round(hours * HOUR_MS), **fields)  # type: ignore[arg-type]


def test_usage_is_split_by_hour_and_survives_a_restart() -> None:
    inventory = (Node("n1", "A100", 4), Node("n2", "H100", 8, mig={"7g.80gb": 1}))
    world = Cluster(inventory, {"ok": lasting(3), "bad": lasting(1.5, exit_code=1)}, now_ms=NOON_MS)
    world.send(submit(spec(task("ok", resources=gpus(8, "H100")), task("cpu")), project="p", by="ann"))
    world.send(submit(spec(task("bad", resources=gpus(4, "A100"))), project="p", by="bob"))
    world.send(submit(spec(task("ok", resources=Resources(mig_profile="7g.80gb", mig_count=1))), project="q"))
    world.run(2 * HOUR_MS)
    assert report(world) == {
        ("p", "ann", "H100"): (16, 0, 0),
        ("p", "bob", "A100"): (6, 0, 6),
        ("q", "", "7g.80gb"): (2, 0, 0),
    }
    world.run()
    world.restart()
    assert report(world, NOON_MS + HOUR_MS + 5) == {
        ("p", "ann", "H100"): (16, 0, 0),
        ("p", "bob", "A100"): (2, 0, 2),
        ("q", "", "7g.80gb"): (2, 0, 0),
    }


def test_a_runs_gpu_hours_survive_a_restart_without_a_write_of_its_row() -> None:
    world = Cluster(nodes(1, gpu_count=8), {"short": lasting(1), "long": lasting(3)}, now_ms=NOON_MS)
    world.send(submit(spec(task("short", resources=gpus(4)), task("long", resources=gpus(2)))))
    world.run(2 * HOUR_MS)
    world.restart()
    (page,) = with_gpu_hours(world.state, [workflow_page(world.state, 1)], world.now_ms)
    assert (page.gpu_hours, world.state.workflows[1].row.gpu_time) == (8, 0)
    world.run()
    world.restart()
    assert not world.state.round_gpu_times


@pytest.mark.parametrize(
    ("checkpoint", "saved", "lost"), [(None, None, 3), (None, {"step": 1}, 1), (Checkpoint(), None, 0)]
)
def test_preemption_loses_the_work_since_the_last_checkpoint(
    checkpoint: Checkpoint | None, saved: dict[str, int] | None, lost: int
) -> None:
    world = Cluster(nodes(2, gpu_count=1), {"t": lasting(4, checkpoint=saved)}, now_ms=NOON_MS)
    world.send(submit(spec(task("t", resources=gpus(1), checkpoint=checkpoint))))
    world.run(3 * HOUR_MS)
    world.send(Drain(nodes=("n1",)))
    world.run(HOUR_MS)
    world.send(Cancel(workflow=1))
    world.run()
    assert report(world) == {("default", "", ""): (4, lost, 0)}


def test_totals_agree_with_the_simulator(tmp_path: Path) -> None:
    (tmp_path / "w.yaml").write_text(WORKLOAD)
    run = start(Scenario(nodes=read_nodes("2x4:H100,1x4:A100"), workload=read_workload(str(tmp_path / "w.yaml"))))
    while run.world.run(run.until_ms, steps_count=2_000):
        pass
    rows = grouped(usage_report(run.world.state, 0, run.world.now_ms).rows, ("project",))
    assert any(row.preempted_gpu_hours for row in rows) and any(row.failed_gpu_hours for row in rows)
    simulated = {stats.tenant: (stats.used_hours, stats.lost_hours) for stats in result_of(run.recorder).tenants}
    assert len(rows) == 2
    for row in rows:
        lost = row.preempted_gpu_hours + row.failed_gpu_hours
        used_hours, lost_hours = simulated[row.project]
        assert row.gpu_hours == pytest.approx(used_hours, abs=1e-5)
        assert lost - 1e-5 <= lost_hours <= lost + row.unconfirmed_gpu_hours + 1e-5, (
            "the simulator knows what was saved"
        )


def charge_randomly(seed: int, days: int) -> tuple[UsageLedger, dict[str, bytes], int]:
    """Charge random attempts, and return the ledger, its stored rows and the exact total."""
    rng, ledger, stored, total = random.Random(seed), UsageLedger(), dict[str, bytes](), 0
    for at_ms in sorted(NOON_MS + rng.randrange(days * DAY_MS) for _ in range(400)):
        held_ms = rng.randrange(rng.choice([HOUR_MS] * 40 + [DAY_MS] * 9 + [200 * DAY_MS]))
        attempt = Attempt((Place("n"),), at_ms - held_ms, models=("H100",))
        ledger.charge(f"p{rng.randrange(6)}", "ann", task("t", resources=gpus(2)), attempt, None, 0, at_ms)
        stored |= ledger.take_rows()
        total += 2_000 * held_ms
    return ledger, stored, total


@pytest.mark.parametrize("seed", range(3))
def test_merging_old_usage_keeps_the_total(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounting, "MAX_ROWS", 150)
    monkeypatch.setattr(accounting, "MAX_ACCOUNTS", 4)
    ledger, stored, total = charge_randomly(seed, 400)
    assert sum(totals[0] for _, totals in ledger.since(0)) == total
    assert max(map(len, ledger.periods.values())) == 5, "four accounts and the overflow"
    loaded = UsageLedger()
    for name, row in stored.items():
        loaded.load(name.removeprefix("usage/"), row)
    assert loaded.periods == ledger.periods
    assert ledger.round_down(NOON_MS + 5) == NOON_MS - NOON_MS % accounting.MONTH_MS


def test_oldest_usage_is_dropped_at_the_row_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(accounting, "MAX_ROWS", 40)
    ledger, stored, _ = charge_randomly(0, 4_000)
    assert sum(map(bool, stored.values())) == ledger.row_count <= 40 + 6
    assert min(ledger.periods)[0] > NOON_MS + 3_000 * DAY_MS
