"""Test the feasibility warnings and the expression budget at submission."""

from ffd.core.commands import Accepted
from ffd.core.events import TaskEnded
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Resources
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import nodes, spec, submit, task


def warnings_of(*tasks: object) -> tuple[str, ...]:
    state = State()
    inputs = [InventoryReported(nodes(2, gpu_count=8, gpu_type="H100")), submit(spec(*tasks))]  # type: ignore[arg-type]
    answer = step(state, inputs, 1_000).answers[0][1]
    assert isinstance(answer, Accepted)
    return answer.warnings


def test_submit_warns_about_gang_larger_than_cluster() -> None:
    big = task("big", resources=Resources(gpu_count=8), gang=Gang(replicas=3))
    assert warnings_of(task("small"), big) == (
        "task big will never run here: the gang needs 3 replicas at once, and the eligible nodes can hold 2 in total",
    )


def test_submit_warns_once_about_missing_gpu_model() -> None:
    wrong = Resources(gpu_count=1, gpu_types=("A100",))
    (warning,) = warnings_of(task("a", resources=wrong), task("b", resources=wrong))
    assert warning.endswith("tasks a, b will never run here: every node has H100")


def test_submit_does_not_warn_if_gang_fits_empty_cluster() -> None:
    assert warnings_of(task("fits", resources=Resources(gpu_count=8), gang=Gang(replicas=2))) == ()


def test_expression_budget_applies_per_submission() -> None:
    """Without a budget, a small workflow file could block the daemon for hours. Other submissions are unaffected."""
    heavy = [task(f"t{number}", when="range(900).map(x, x + 1).size() > 0") for number in range(40)]
    events = step(State(), [submit(spec(*heavy)), submit(spec(heavy[0]))], 1_000).events
    failed = [event for event in events if isinstance(event, TaskEnded) and event.state == "failed"]
    assert failed and {event.workflow for event in failed} == {1}
    assert failed[0].cause is not None and "too much data was read" in failed[0].cause.message


def test_submit_warns_about_unknown_topology_level() -> None:
    apart = Gang(replicas=2, topology="rak")
    (warning,) = warnings_of(task("a", resources=Resources(gpu_count=8), gang=apart))
    assert warning.endswith("; no node has a topology label for rak, so each node is a separate domain")


def test_the_answer_tells_which_kind_of_task_cannot_fit_the_nodes() -> None:
    for resources, unfit in (
        (Resources(gpu_count=8), ""),
        (Resources(gpu_count=9), "gpu-task"),
        (Resources(cpu_millis=10**9), "cpu-task"),
    ):
        inputs = [InventoryReported(nodes(2, gpu_count=8)), submit(spec(task("a", resources=resources)))]
        assert step(State(), inputs, 1_000).answers[0][1].unfit == unfit
