"""Tests for reconstructing attempt histories from the event log."""

from msgspec.structs import replace

from ffd.core.events import AttemptEnded
from ffd.core.pages import ItemPage
from ffd.testing.builders import nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.attempts import Histories
from ffd.views.workflows import item_pages


def with_history(cluster: Cluster, name: str, items: range = range(10)) -> list[ItemPage]:
    histories = Histories(name, items)
    for at_ms, event in cluster.event_log:
        histories.note(at_ms, (event,))
    return [histories.added_to(ItemPage(workflow="w.1", task=name, item=item, state="")) for item in items]


def test_ended_item_lists_attempts_with_nodes_times_and_cause() -> None:
    cluster = Cluster(nodes(1), {"a#1": Behaviour(run_ms=2_000, exit_code=3), "a#2": Behaviour(run_ms=5_000)})
    cluster.send(submit(spec(task("a", retries=1))))
    cluster.run()
    page = with_history(cluster, "a")[0]
    attempts = [
        (entry.attempt, entry.state, entry.ended_at_ms - entry.started_at_ms, entry.nodes) for entry in page.attempts
    ]
    assert attempts == [(1, "failed", 2_000, ("n1",)), (2, "succeeded", 5_000, ("n1",))]
    assert page.attempts[0].cause is not None and page.attempts[0].cause.exit_code == 3
    assert page.nodes == ("n1",)


def test_ended_item_keeps_its_last_reported_metrics() -> None:
    cluster = Cluster(nodes(1))
    cluster.send(submit(spec(task("a"))))
    cluster.run()
    histories = Histories("a", range(1))
    for at_ms, event in cluster.event_log:
        ended = isinstance(event, AttemptEnded)
        histories.note(at_ms, (replace(event, metrics={"loss": 0.25}) if ended else event,))
    page = histories.added_to(ItemPage(workflow="w.1", task="a", item=0, state="succeeded"))
    assert page.progress == page.attempts[0].progress == {"loss": 0.25}


def test_history_excludes_other_tasks_and_items() -> None:
    cluster = Cluster(nodes(1))
    cluster.send(submit(spec(task("a", foreach=(1, 2, 3)), task("b"))))
    cluster.run()
    pages = with_history(cluster, "a", range(1, 2))
    assert [(page.item, len(page.attempts)) for page in pages] == [(1, 1)]


def test_item_page_includes_matrix_and_foreach_values() -> None:
    cluster = Cluster(nodes(1))
    cluster.send(submit(spec(task("a", foreach=("x", "y"), matrix={"lr": (0.1, 0.2)}))))
    values = [page.values for page in item_pages(cluster.state, 1, "a")]
    assert values[2] == {"matrix": {"lr": 0.1}, "item": "y"} and len(values) == 4
