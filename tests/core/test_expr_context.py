"""Values as items get them: what fits into arguments, and what files take."""

from __future__ import annotations

from typing import Any

from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core import reports as rp
from ffd.core.expr import LIMITS
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import attempt, from_yaml, nodes, submit

LARGE = ["x" * 100] * 2_000  # more than an argument can carry


def after(document: str, outputs: dict[str, Any], params: dict[str, Any] | None = None) -> Any:
    """What is decided when the task `big` has ended with these outputs."""
    state = State()
    command = submit(from_yaml(document), params)
    step(state, [rp.InventoryReported(nodes()), command], 1)
    pairs = tuple(outputs.items())
    return step(state, [rp.ReplicaExited(attempt("big"), 0, 0, outputs=pairs, outputs_are_json=True)], 2)


def launches(decision: Any) -> list[ef.Launch]:
    return [effect for effect in decision.effects if isinstance(effect, ef.Launch)]


def causes(decision: Any) -> list[str]:
    return [event.cause.message for event in decision.events if isinstance(event, ev.AttemptEnded) and event.cause]


def test_a_large_value_reaches_files_of_all_items_as_one_copy() -> None:
    decision = after(
        """
        params: {place: here}
        tasks:
          big: {run: work, outputs: {xs: json}}
          use:
            foreach: [a, b]
            run: work
            files: {"${{ params.place }}/${{ item }}.json": "${{ tasks.big.outputs.xs }}", fixed: "${{ item }}"}
        """,
        {"xs": LARGE},
    )
    first, second = (order.files for order in launches(decision))
    assert set(first) == {"here/a.json", "fixed"} and set(second) == {"here/b.json", "fixed"}
    assert len(first["here/a.json"]) > LIMITS.text_bytes
    assert first["here/a.json"] is second["here/b.json"]
    assert (first["fixed"], second["fixed"]) == ("a", "b")


def test_what_no_command_can_carry_is_named_with_what_can() -> None:
    for field in ('run: "echo ${{ tasks.big.outputs.xs }}"', 'command: [ls, "x=${{ tasks.big.outputs.xs }}"]'):
        document = f"tasks: {{big: {{run: work, outputs: {{xs: json}}}}, use: {{{field}}}}}"
        (said,) = causes(after(document, {"xs": LARGE}))
        assert said.startswith("`tasks.big.outputs.xs` is longer than a command")
        assert all(way in said for way in ("limit text_bytes", "`files`", "`call`", 'ffd.get_input("big.xs")'))


def test_files_have_a_limit_of_their_own() -> None:
    half = "${{ tasks.big.outputs.xs }}" * (LIMITS.files_bytes // 200_000 // 2 + 1)
    document = (
        f'tasks: {{big: {{run: work, outputs: {{xs: json}}}}, use: {{run: work, files: {{a: "{half}", b: "{half}"}}}}}}'
    )
    (said,) = causes(after(document, {"xs": LARGE}))
    assert "with `b`" in said and "limit files_bytes" in said


def test_a_path_that_leads_out_of_the_working_directory_starts_nothing() -> None:
    document = """
        params: {name: a}
        tasks:
          big: {run: work}
          use: {needs: [big], run: work, files: {"${{ params.name }}": x, a: y}}
        """
    assert "no path inside" in causes(after(document, {}, {"name": "../up"}))[0]
    assert "two of them" in causes(after(document, {}, {"name": "a"}))[0]
    assert len(launches(after(document, {}, {"name": "b"}))) == 1
