"""Test that a brief `ffd why` has the cause of the full one, and that a search in steps finds the same suggestions."""

from collections.abc import Iterator
from unittest.mock import patch

import pytest
from hypothesis import HealthCheck, given, settings
from support import effort
from support.core.busy_cluster import MINUTE, Busy
from support.core.why_worlds import PROJECTS, Recipe, pending_items, recipes

from ffd.core.commands import Cancel, Cordon
from ffd.core.pages import Explain
from ffd.core.reports import InventoryReported
from ffd.core.state.dry_run import DryRun
from ffd.testing.cluster import Cluster
from ffd.views.explain.suggestion_search import SuggestionSearch
from ffd.views.why import explain

property_test = settings(max_examples=effort.examples(60), suppress_health_check=list(HealthCheck))


def subjects(cluster: Cluster) -> Iterator[tuple[int, str, int]]:
    yield from ((workflow, "", -1) for workflow in cluster.state.workflows)
    yield from ((live.row.id, name, number) for live, name, number in pending_items(cluster))


def cause_of(page: Explain) -> tuple[object, ...]:
    return page.subject, page.state, page.headline, page.reason, page.groups, page.cause, page.answer.summary


def check_brief_answers(cluster: Cluster, projects: frozenset[str] | None = None) -> None:
    for subject in subjects(cluster):
        with patch.object(DryRun, "__enter__", side_effect=AssertionError("a brief answer made a dry run")):
            brief = explain(cluster.state, *subject, cluster.now_ms, projects, brief=True)
        assert cause_of(brief) == cause_of(explain(cluster.state, *subject, cluster.now_ms, projects))


def finish(cluster: Cluster, search: SuggestionSearch) -> None:
    while not search.is_done:
        search.try_next(cluster.state, cluster.now_ms)


@property_test
@given(recipes())
def test_a_brief_answer_has_the_same_cause_without_a_dry_run(recipe: Recipe) -> None:
    cluster = recipe.build()
    check_brief_answers(cluster)
    check_brief_answers(cluster, frozenset(PROJECTS[:1]))


def test_a_recovering_gang_gets_no_dry_run_for_its_quota_advice() -> None:
    world = Busy(4)
    gang = world.train(2)
    world.fill(4)
    world.break_node(world.nodes_of(gang)[0])
    for _ in range(3):
        assert world.item(gang).state in ("ready", "backoff")
        check_brief_answers(world)
        world.run(30 * MINUTE)


def test_what_if_overrides_brief() -> None:
    world = Busy(1)
    _, queued = world.fill(2)
    assert [page.outcome for page in world.why(queued, what_if=["nodes=+1x8"], brief=True).what_ifs] == ["starts"]


@property_test
@given(recipes())
def test_a_search_in_steps_gives_the_same_answer(recipe: Recipe) -> None:
    cluster = recipe.build()
    for subject in subjects(cluster):
        search = SuggestionSearch()
        page = explain(cluster.state, *subject, cluster.now_ms, search=search)
        if search.has_begun:
            finish(cluster, search)
            page = explain(cluster.state, *subject, cluster.now_ms, search=search)
        assert page == explain(cluster.state, *subject, cluster.now_ms)


@pytest.mark.parametrize("change", ["starts", "quota", "node leaves"])
def test_a_search_gives_no_outdated_suggestions(change: str) -> None:
    world, search = Busy(2), SuggestionSearch()
    world.send(Cordon(nodes=("n1",)))
    running, queued = world.fill(2)
    world.why(queued, search=search)
    assert not search.is_done
    if change == "starts":
        world.send(Cancel(workflow=running, by="ann"))
    elif change == "quota":
        world.quota("others", 1, borrow_max=0)
    else:
        world.send(InventoryReported(world.inventory[:1]))
    world.run(MINUTE)
    finish(world, search)
    assert world.why(queued, search=search) == world.why(queued)
