"""Test the node failures of `ffd simulate`: their rate, their effect on a run, and the options that configure them."""

import json
from itertools import pairwise

import pytest
from click.testing import CliRunner

from ffd.cli import main
from ffd.core.spec import Checkpoint
from ffd.simulate.live import Change, Snapshot
from ffd.simulate.node_failures import NodeFailures, inventory_reports
from ffd.simulate.result import result_of
from ffd.simulate.scenario import Scenario, start
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.usage import grouped, usage_report

HOUR = 3_600_000
DAY = 24 * HOUR
FAILURES = NodeFailures(mtbf_ms=4 * DAY, repair_ms=12 * HOUR, checkpoint_every_ms=HOUR)
RUN = "name: run\ntasks:\n  train: {gang: 4, resources: {gpus: 8}, checkpoint: true, run: train}\n"


def train(checkpoint=Checkpoint()):  # noqa: B008
    return submit(spec(task("t", resources=gpus(8), replicas=4, checkpoint=checkpoint)))


def simulate(**fields):
    run = start(Scenario(**{"for_ms": 20 * DAY, "node_failures": FAILURES, "check_every_count": 20, **fields}))
    run.world.run(run.until_ms)
    assert not run.world.refusals
    return run, result_of(run.recorder)


def outages(node_count, name, failures=FAILURES):
    reports = inventory_reports(failures, nodes(node_count), 0, 100 * DAY)
    states = [(0, True), *((at_ms, any(node.name == name for node in report.nodes)) for at_ms, report, _ in reports)]
    return [at_ms for (_, before), (at_ms, after) in pairwise(states) if before != after]


def test_nodes_are_absent_for_the_expected_share_of_the_time():
    reports = list(inventory_reports(FAILURES, nodes(50), 0, 200 * DAY))
    absent_ms = sum(
        (50 - len(report.nodes)) * (end_ms - at_ms) for (at_ms, report, _), (end_ms, _, _) in pairwise(reports)
    )
    assert absent_ms / (50 * 200 * DAY) == pytest.approx(12 / (96 + 12), rel=0.05)


def test_failures_of_a_node_depend_only_on_the_seed():
    times = outages(2, "n1")
    assert times == outages(5, "n1") != outages(2, "n2")
    assert {back - down for down, back in zip(times[::2], times[1::2], strict=False)} == {12 * HOUR}
    assert times != outages(2, "n1", NodeFailures(mtbf_ms=4 * DAY, repair_ms=12 * HOUR, checkpoint_every_ms=1, seed=2))


@pytest.mark.full
def test_run_repeats_only_the_work_since_its_last_checkpoint_and_spares_raise_its_goodput():
    goodputs = []
    for node_count in (4, 6):
        _, result = simulate(
            nodes=nodes(node_count, gpu_count=8), change=Change(submits=(train(),)), assumed_ms=8 * DAY
        )
        total = result.total
        assert total.succeeded == 1 and total.node_failures >= 3
        assert total.used_hours - total.lost_hours == pytest.approx(32 * 8 * 24)
        assert 0 < total.lost_hours <= 32 * total.node_failures
        assert total.goodput == pytest.approx(8 * DAY / 1_000 / result.makespan_s)
        assert total.utilisation == pytest.approx(total.used_hours * 3_600 / (8 * node_count * result.makespan_s))
        goodputs.append(total.goodput)
    assert goodputs[0] < 0.8 < 0.9 < goodputs[1]


def test_run_without_checkpoint_starts_again_after_each_failure():
    _, result = simulate(nodes=nodes(6, gpu_count=8), change=Change(submits=(train(None),)), assumed_ms=30 * DAY)
    assert result.total.failed == 1 and result.total.goodput == 0


def test_wait_for_a_repair_counts_when_the_simulation_ends():
    failures = NodeFailures(mtbf_ms=DAY, repair_ms=100 * DAY, checkpoint_every_ms=HOUR)
    change = Change(submits=(train(),))
    _, result = simulate(nodes=nodes(4, gpu_count=8), change=change, assumed_ms=30 * DAY, node_failures=failures)
    assert result.total.used_hours + result.total.waiting_hours == pytest.approx(32 * 20 * 24)


def test_run_from_a_snapshot_keeps_its_earlier_work_and_agrees_with_the_usage_report():
    cluster = Cluster(nodes(6, gpu_count=8), {"t": Behaviour(start_ms=0, run_ms=100 * DAY)}, now_ms=DAY)
    cluster.send(train())
    cluster.run(3 * DAY)
    snapshot = Snapshot(1, cluster.now_ms, cluster.ledger.loadable(), cluster.limits, cluster.policy)
    run, result = simulate(snapshot=snapshot, assumed_ms=8 * DAY)
    total = result.total
    assert total.succeeded == 1 and total.node_failures
    assert total.used_hours - total.lost_hours == pytest.approx(32 * 5 * 24)
    (row,) = grouped(usage_report(run.world.state, 0, run.world.now_ms).rows, ())
    assert row.failures == {"node-lost": total.node_failures}
    assert row.waiting_gpu_hours == pytest.approx(total.waiting_hours, abs=1e-4)
    assert row.failed_gpu_hours == pytest.approx(total.lost_hours, abs=1e-4)


def ffd(tmp_path, *options):
    (tmp_path / "run.yaml").write_text(RUN)
    arguments = ["simulate", "--nodes", "5x8", "--submit", str(tmp_path / "run.yaml"), "--assume", "2d", *options]
    return CliRunner().invoke(main.main, arguments)


def test_command_is_repeatable_and_reports_goodput(tmp_path):
    options = ("--for", "3d", "--node-mtbf", "2d", "--checkpoint-every", "2h")
    first, again, other = (ffd(tmp_path, *options, "--failure-seed", seed, "-o", "json").stdout for seed in "001")
    assert first == again != other
    assert f"{100 * json.loads(other)['total']['goodput']:.1f}%" in ffd(tmp_path, *options).stdout
    assert "GOODPUT" not in ffd(tmp_path).stdout


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--node-mtbf 1d", "add e.g. --for 30d"),
        ("--repair-time 1d", "add --node-mtbf"),
        ("--failure-seed 0", "add --node-mtbf"),
        ("--for 1d --node-mtbf 0s", "at least 1s"),
        ("--for 1d --node-mtbf 1d --checkpoint-every 0s", "at least 1s"),
        ("--for 300d --node-mtbf 1s --repair-time 1s", "the limit is 1,000,000"),
    ],
)
def test_invalid_options_are_refused(tmp_path, options, message):
    result = ffd(tmp_path, *options.split())
    assert result.exit_code != 0 and message in result.stderr
