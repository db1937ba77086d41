"""Test the order of a policy's edits. The rule: in between, no project may use more than both policies allow."""

from itertools import product
from random import Random

import pytest
from support import effort
from support.policies import (
    RESOURCES,
    TENANTS,
    allowances,
    largest_request,
    lifted,
    new_parents,
    random_tenants,
    rows_of,
    tree_of,
)

from ffd.cli.policy.limits import ROOT, Limits, with_missing, with_value
from ffd.cli.policy.order import DECLARED, GATE, ordered_edits
from ffd.core.quota.admission import check_quota
from ffd.errors import Refusal


def states(before, after):
    """Return the rows and the declared tenants at the start, and after each request."""
    listed = rows_of(before)
    wanted = {**listed, **rows_of(after)}
    rows = with_missing(listed, TENANTS)
    declared = {ROOT, *listed}
    found = [(rows, declared)]
    for edits in ordered_edits(rows, with_missing(wanted, TENANTS), declared, wanted.keys() - declared):
        rows = dict(rows)
        declared = declared | {edits[0].tenant}
        for tenant, field, value in edits:
            if field != DECLARED:
                rows[tenant] = with_value(rows[tenant], field, value)
        found.append((rows, declared))
    assert found[-1] == (with_missing(wanted, TENANTS), {ROOT, *wanted})
    return found


def limits_over_time(before, after, project, kind):
    return [allowances(*state).get((project, kind)) for state in states(before, after)]


def unlent(gpus):
    return {"quota": {"gpus": gpus, "gpus.lend": 0}}


@pytest.mark.safety
@pytest.mark.slow
@effort.each_seed(range(4), fresh=20)
def test_no_intermediate_state_lifts_a_limit(seed):
    rng = Random(seed)
    refused_count = 0
    for _ in range(30):
        try:
            found = states(random_tenants(rng), random_tenants(rng))
        except Refusal:
            refused_count += 1
            continue
        (old, declared), (new, finally_declared) = found[0], found[-1]
        exempt = new_parents(old, declared, new, finally_declared)
        first, *between, last = (allowances(*state) for state in found) if found[1:] else ({}, {})
        for allowed in between:
            assert {project for project, _ in lifted(first, allowed, last)} <= exempt
    assert refused_count <= 5


@effort.each_seed(range(3), fresh=10)
def test_the_model_agrees_with_the_scheduler_after_any_edits(seed):
    rng = Random(seed)
    model = Limits(with_missing({}, TENANTS))
    for _ in range(10):
        for tenant, row in rows_of(random_tenants(rng)).items():
            model.set(tenant, "parent", row.parent)
            for resource in RESOURCES:
                model.set(tenant, resource, row.quotas.get(resource))
        tree = tree_of(model.rows, TENANTS)
        for project, resource in product(TENANTS[1:], RESOURCES):
            assert model.limit(project, resource) == largest_request(tree.nodes[project], resource)


@pytest.mark.parametrize(("giver", "taker"), [("a", "b"), ("b", "a")])
def test_handing_over_unlent_gpus_lends_none(giver, taker):
    before = {"/": {"quota": {"gpus": 16}}, giver: unlent(12), taker: unlent(4)}
    after = {giver: unlent(8), taker: unlent(8)}
    assert limits_over_time(before, after, "c", "gpus") == [0, 0, 0]


@pytest.mark.parametrize(("old", "new"), [(8, 16), (16, 8)])
def test_resizing_a_pool_with_its_unlent_quota_lends_no_more(old, new):
    before, after = ({"a": {"quota": {"gpus": size}}, "a/x": unlent(size - 4)} for size in (old, new))
    assert max(limits_over_time(before, after, "a/y", "gpus")) == 4_000


def test_a_shrinking_pool_is_not_exceeded_by_a_growing_team_beside_a_busy_one():
    before = {"a": {"quota": {"gpus": 16}}, "a/x": {"quota": {"gpus": 4}}}
    after = {"a": {"quota": {"gpus": 8}}, "a/x": {"quota": {"gpus": 8}}}
    for state in states(before, after):
        tree = tree_of(*state)
        tree.charge(tree.nodes["a/y"], {"gpus": 8_000})
        assert check_quota(tree.nodes["a/x"], {"gpus": 5_000})


@pytest.mark.parametrize(("giver", "taker"), [("a", "a/x"), ("a/x", "a")])
def test_a_limit_that_moves_between_levels_always_applies(giver, taker):
    limited = {"max_run_time": "1h", "quota": {"gpus": 4, "gpu-hours/week": 9}}
    for kind, amount in {"run time": 3_600_000, "gpus": 4_000, "gpu-hours/week": 9_000}.items():
        assert set(limits_over_time({giver: limited, taker: {}}, {giver: {}, taker: limited}, "a/x", kind)) == {amount}


def test_a_moving_team_never_gets_a_priority_limit_of_neither_policy():
    before = {"a": {}, "b": {"max_priority": 300}, "a/x": {}}
    after = {"a": {"max_priority": 300}, "b": {}, "a/x": {"parent": "b"}}
    assert set(limits_over_time(before, after, "a/x", "priority")) == {1_000}


def test_a_parent_and_its_child_can_swap():
    assert states({"a": {}, "a/x": {}}, {"a": {"parent": "a/x"}, "a/x": {"parent": "/"}})[1][0]["a/x"].parent == "/"


def test_a_new_team_accepts_no_runs_before_it_has_all_its_limits():
    before = {"/": {"implicit_subprojects": False}}
    after = {"c": {"max_run_time": "1h", "quota": {"gpus": 4}}}
    assert limits_over_time(before, after, "c", "run time") == [None, None, None, 3_600_000]


def test_a_new_parent_does_not_block_its_working_teams():
    before = {"/": {"implicit_subprojects": False}, "a/x": {}, "c": {}}
    after = {"a": {"quota": {"gpus": 4}}, "b": {"quota": {"gpus": 4}}, "c": {"parent": "b"}}
    assert all(row.quotas.get("workflows") != GATE for rows, _ in states(before, after) for row in rows.values())


def test_listed_projects_stay_open_while_their_parent_forbids_others():
    after = {"/": {"implicit_subprojects": False}, "c": {"parent": "b"}, "b": {}}
    assert set(limits_over_time({}, after, "c", "priority")) == {1_000}


def test_shrinking_many_teams_that_withhold_gpus_checks_each_only_a_few_times(monkeypatch):
    def rows(gpus):
        teams = {f"t{n}": {"quota": {"gpus": gpus, "gpus.borrow": 8, "gpus.lend": 2}} for n in range(50)}
        return rows_of({"/": {"quota": {"gpus": 50 * gpus}}, **teams})

    checks = []
    limit = Limits.limit
    monkeypatch.setattr(Limits, "limit", lambda *arguments: checks.append(1) or limit(*arguments))
    assert len(ordered_edits(rows(8), rows(4), rows(8).keys(), ())) == 101
    assert len(checks) < 50 * 30


def test_changes_without_a_safe_order_are_refused():
    pools = {"a": {"quota": {"gpus": 8}}, "b": {"quota": {"gpus": 8}}}
    before = {**pools, "a/x": unlent(8), "b/z": unlent(8)}
    after = {"a/x": {**unlent(8), "parent": "b"}, "b/z": {**unlent(8), "parent": "a"}}
    with pytest.raises(Refusal, match="every order of the changes to a/x, b/z"):
        states(before, after)
    halfway = {**before, "a/x": after["a/x"]}
    assert len(states(before, halfway)) == len(states(halfway, after)) == 2
