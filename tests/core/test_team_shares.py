"""One team may use a whole shared limit, but cannot keep another team from its share."""

import random
from typing import Any

import pytest

from ffd.core import events as ev
from ffd.core.commands import Accepted
from ffd.core.limits import Limits
from ffd.core.model import AttemptId
from ffd.core.quota.teams import OVERDRAFT_FACTOR, TeamUsage
from ffd.core.reports import CheckpointReported
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster


def send(cluster: Cluster, project: str, fields: str = "", **options: Any) -> Any:
    return cluster.send(submit(from_yaml(f"name: w\ntasks: {{t: {{run: x{fields}}}}}"), project=project, **options))[0]


def items(count: int) -> str:
    return f", foreach: {list(range(count))}"


@pytest.mark.parametrize("seed", range(20))
def test_a_team_gets_its_share_and_the_total_is_bounded(seed: int) -> None:
    rng, usage, limit = random.Random(seed), TeamUsage(), 60
    for _ in range(200):
        team = rng.choice("abcde"[: 1 + seed % 5])
        room, used = usage.room(team, limit), usage.amounts.get(team, 0)
        assert room >= limit - usage.total
        if usage.total + room < OVERDRAFT_FACTOR * limit:
            assert used + room >= limit // len({*usage.amounts, team})
        usage.add(team, rng.choice([max(room, 0), -rng.randint(0, used)]))
        assert usage.total == sum(usage.amounts.values()) <= (OVERDRAFT_FACTOR * limit if seed % 5 else limit)


def test_one_workflow_may_use_all_live_tasks_and_another_team_still_gets_half() -> None:
    cluster = Cluster(nodes(), limits=Limits(live_tasks_count=50))
    send(cluster, "research/llm", items(50))
    assert send(cluster, "research/other").field == "limits.live_tasks_count"
    send(cluster, "robotics", items(25))
    assert cluster.state.team_items.amounts == {"research": 50, "robotics": 25}
    assert send(cluster, "robotics").field == "limits.live_tasks_count"
    cluster.run()
    assert [event.state for event in cluster.of(ev.WorkflowEnded)] == ["succeeded"] * 2
    assert cluster.state.team_items.amounts == cluster.state.team_workflows.amounts == {}


@pytest.mark.parametrize("limits", [Limits(tenants_count=8), Limits(live_workflows_count=5)])
def test_sub_projects_do_not_keep_another_team_out(limits: Limits) -> None:
    cluster = Cluster(nodes(), limits=limits)
    answers = [type(send(cluster, f"research/llm/x{number}")) for number in range(6)]
    assert answers == [Accepted] * 5 + [Refusal]
    assert isinstance(send(cluster, "robotics/arm"), Accepted)
    assert isinstance(send(cluster, "research/llm/x9"), Refusal)


@pytest.mark.parametrize("seed", range(5))
def test_keys_within_a_teams_share_survive_and_are_stored(seed: int) -> None:
    rng, cluster = random.Random(seed), Cluster(nodes(), limits=Limits(idempotency_keys_count=6))
    sent: dict[str, list[str]] = {"research": [], "robotics": [], "speech": []}
    for number in range(40):
        team = rng.choices(list(sent), (8, 1, 1))[0]
        send(cluster, f"{team}/p", key=f"k{number}")
        sent[team].append(f"{team}/p/Submit/k{number}")
        assert len(cluster.state.keys) == min(6, number + 1)
        assert {key for keys in sent.values() for key in keys[-2:]} <= cluster.state.keys.keys()
    assert cluster.ledger.compare(cluster.state) == []


@pytest.mark.parametrize("limits", [Limits(results_count=6), Limits(results_bytes=2_000)])
def test_a_sweep_evicts_only_its_own_teams_results(limits: Limits) -> None:
    cluster = Cluster(nodes(), lambda attempt, rank: Behaviour(outputs={"x": "y" * 200}), limits=limits)
    for project, fields in (("robotics", ""), ("research/llm", items(20)), ("robotics", "")):
        send(cluster, project, f", cache: true{fields}")
        cluster.run()
    assert len(cluster.of(ev.ItemAdmitted)) == 21, "the second run of robotics must be a cache hit"
    assert 4 < len(cluster.state.result_cache) < 9
    assert cluster.ledger.compare(cluster.state) == []


def test_the_core_limits_the_size_of_a_checkpoint() -> None:
    cluster = Cluster(nodes(), limits=Limits(checkpoint_bytes=100))
    send(cluster, "robotics")
    attempt = AttemptId(1, "t", 0, 1)
    assert cluster.send(CheckpointReported(attempt, {"a": "x" * 100}))[0].field == "limits.checkpoint_bytes"
    cluster.send(CheckpointReported(attempt, {"a": "x"}))
    assert len(cluster.of(ev.CheckpointSaved)) == 1
