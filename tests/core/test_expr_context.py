"""Tests for rendering values into an item's command and files, including size limits."""

import json
from typing import Any

import pytest

from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core import reports as rp
from ffd.core.expr import LIMITS, ExprError, parse_text, render_content, render_text
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import attempt, from_yaml, nodes, submit

LARGE = ["x" * 100] * 2_000  # Too large for a command-line argument.


def decision_after(document: str, outputs: dict[str, Any], params: dict[str, Any] | None = None) -> Any:
    """Return the decision that follows when task `big` ends with these outputs."""
    state = State()
    command = submit(from_yaml(document), params)
    step(state, [rp.InventoryReported(nodes()), command], 1)
    pairs = tuple(outputs.items())
    return step(state, [rp.ReplicaExited(attempt("big"), 0, 0, outputs=pairs, outputs_are_json=True)], 2)


def launches(decision: Any) -> list[ef.Launch]:
    return [effect for effect in decision.effects if isinstance(effect, ef.Launch)]


def causes(decision: Any) -> list[str]:
    return [event.cause.message for event in decision.events if isinstance(event, ev.AttemptEnded) and event.cause]


def test_items_share_one_copy_of_a_large_file() -> None:
    decision = decision_after(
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
    first, second = (request.files for request in launches(decision))
    assert set(first) == {"here/a.json", "fixed"} and set(second) == {"here/b.json", "fixed"}
    assert len(first["here/a.json"]) > LIMITS.text_bytes
    assert first["here/a.json"] is second["here/b.json"]
    assert (first["fixed"], second["fixed"]) == ("a", "b")


def test_error_for_an_oversized_argument_suggests_alternatives() -> None:
    for field in ('run: "echo ${{ tasks.big.outputs.xs }}"', 'command: [ls, "x=${{ tasks.big.outputs.xs }}"]'):
        document = f"tasks: {{big: {{run: work, outputs: {{xs: json}}}}, use: {{{field}}}}}"
        (message,) = causes(decision_after(document, {"xs": LARGE}))
        assert message.startswith("`tasks.big.outputs.xs` is too long for a command")
        assert all(
            fragment in message for fragment in ("text_bytes limit", "`files`", "`call`", 'ffd.get_input("big.xs")')
        )


def test_total_file_size_is_limited() -> None:
    half = "${{ tasks.big.outputs.xs }}" * (LIMITS.files_bytes // 200_000 // 2 + 1)
    document = (
        f'tasks: {{big: {{run: work, outputs: {{xs: json}}}}, use: {{run: work, files: {{a: "{half}", b: "{half}"}}}}}}'
    )
    (message,) = causes(decision_after(document, {"xs": LARGE}))
    assert "`b` brings the total size of the task's files above" in message and "files_bytes limit" in message


def test_escaping_or_duplicate_file_paths_fail_the_attempt() -> None:
    document = """
        params: {name: a}
        tasks:
          big: {run: work}
          use: {needs: [big], run: work, files: {"${{ params.name }}": x, a: y}}
        """
    assert "not a path inside" in causes(decision_after(document, {}, {"name": "../up"}))[0]
    assert "two entries evaluate to the same path" in causes(decision_after(document, {}, {"name": "a"}))[0]
    assert len(launches(decision_after(document, {}, {"name": "b"}))) == 1


@pytest.mark.parametrize(("render", "limit"), [(render_text, "text_bytes"), (render_content, "files_bytes")])
def test_rendering_stops_at_the_limit(render: Any, limit: str) -> None:
    values = iter(["x" * 100_000] * (getattr(LIMITS, limit) // 100_000 + 1))  # One more evaluation would fail.
    with pytest.raises(ExprError, match=limit):
        render(parse_text("${{ params.a }}" * 1_000), lambda source: next(values))


COPIES = ["${{ tasks.big.outputs.xs }}"] * 700


@pytest.mark.parametrize(
    ("fields", "limit"),
    [
        ({"command": ["echo", "".join(COPIES)]}, "text_bytes"),
        ({"command": ["echo", *COPIES]}, "rendered_chars"),
        ({"call": "m:f", "with": {"xs": COPIES}}, "rendered_chars"),
    ],
)
def test_many_copies_of_a_large_value_fail_the_attempt(fields: dict[str, Any], limit: str) -> None:
    document = json.dumps({"tasks": {"big": {"run": "work", "outputs": {"xs": "json"}}, "use": fields}})
    (message,) = causes(decision_after(document, {"xs": ["x" * 100_000]}))
    assert limit in message and len(message) < 500
