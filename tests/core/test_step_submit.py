"""What a submit is told about a cluster that cannot take it."""

from __future__ import annotations

from ffd.core.commands import Accepted
from ffd.core.events import TaskEnded
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Resources
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import nodes, spec, submit, task


def warnings_of(*tasks: object) -> tuple[str, ...]:
    state = State()
    given = [InventoryReported(nodes(2, gpu_count=8, gpu_type="H100")), submit(spec(*tasks))]  # type: ignore[arg-type]
    answer = step(state, given, 1_000).answers[0][1]
    assert isinstance(answer, Accepted)
    return answer.warnings


def test_a_gang_larger_than_the_cluster_is_told() -> None:
    big = task("big", resources=Resources(gpu_count=8), gang=Gang(replicas=3))
    assert warnings_of(task("small"), big) == (
        "task big will never run here: it needs 3 replicas at once, and all nodes together have room for 2",
    )


def test_a_model_that_is_not_there_is_told_once_for_all_that_ask_it() -> None:
    wrong = Resources(gpu_count=1, gpu_types=("A100",))
    (warning,) = warnings_of(task("a", resources=wrong), task("b", resources=wrong))
    assert warning.endswith("tasks a, b will never run here: every node has H100")


def test_what_fits_an_empty_cluster_is_not_warned_of() -> None:
    assert warnings_of(task("fits", resources=Resources(gpu_count=8), gang=Gang(replicas=2))) == ()


def test_what_many_expressions_cost_at_once_is_bounded_for_each_submit() -> None:
    """A small document could hold up the daemon for hours; who submits beside it has a bound of its own."""
    heavy = [task(f"t{number}", when="range(900).map(x, x + 1).size() > 0") for number in range(40)]
    events = step(State(), [submit(spec(*heavy)), submit(spec(heavy[0]))], 1_000).events
    failed = [event for event in events if isinstance(event, TaskEnded) and event.state == "failed"]
    assert failed and {event.workflow for event in failed} == {1}
    assert failed[0].cause is not None and "use too much data" in failed[0].cause.message


def test_a_level_that_no_node_has_a_label_for_is_told() -> None:
    apart = Gang(replicas=2, topology="rak")
    (warning,) = warnings_of(task("a", resources=Resources(gpu_count=8), gang=apart))
    assert warning.endswith("; no node has a label that tells its rak, so each counts as one of its own")
