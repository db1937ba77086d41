"""Tests that expressions use bounded time and memory, and that bugs in the CEL library do not affect the daemon."""

import subprocess
import sys
from typing import Any

import pytest

from ffd.core.expr import ExprError, ExprLimits, Meter, Scope, compile_expr, evaluate

SCOPE = Scope(params={"l": "list<dyn>", "s": "string", "j": "dyn"}, tasks={"a": {"rows": "list<int>"}})


def run(source: str, size: int = 0, **limits: Any) -> Any:
    values = {"params.l": list(range(size)), "tasks.a.outputs.rows": list(range(size)), "params.s": "a" * size}
    program = compile_expr(source, SCOPE)
    return evaluate(program, values, limits=ExprLimits(**limits))


def error_from(source: str, size: int = 0, **limits: Any) -> ExprError:
    with pytest.raises(ExprError) as caught:
        run(source, size, **limits)
    return caught.value


@pytest.mark.parametrize(
    "source",
    [
        "['" + "a" * 30 + "']" + ".map(x, x + x)" * 13,
        "['" + "a" * 30 + "']" + ".map(x, x + x + x + x + x + x)" * 6,
        "[params.l]" + ".map(x, x + x)" * 10,
        "[1]" + ".map(x, [x, x])" * 12,
        "[1]" + ".map(x, {'a': x, 'b': x})" * 12,
        "[1]" + ".map(x, [x, x])" * 10 + " == [1]" + ".map(x, [x, x])" * 10,
        "params.l.map(x, params.s + 'a')",
        "params.l.all(x, params.l.all(y, (params.s + params.s).size() > 0))",
        "params.l.all(x, params.s.matches('(a*)*b'))",
        "range(9000).all(x, range(9000).all(y, true))",
        "[params.s].map(x, x + x).map(y, y + y).map(z, z + z + z + z)",
    ],
)
def test_expensive_expressions_are_rejected_before_evaluation(source: str) -> None:
    error = error_from(source, 100_000 if "params.s" in source else 200)
    assert error.field in ("loop_work_bytes", "list_loop_items", "input_bytes")
    assert error.code == "limit"


def test_indexing_works_on_lists_of_any_size() -> None:
    """Fan-out items often index one list. The CEL library would copy it each time and block the daemon for seconds."""
    rows = [{"path": {"name": f"f{number}"}, "size": number} for number in range(200_000)]
    values = {
        "params.j": rows,
        "params.s": "size",
        "tasks.a.outputs.rows": list(range(200_000)),
        "params.l": [None, [1]],
    }

    def value_of(source: str) -> Any:
        return evaluate(compile_expr(source, SCOPE), values)

    assert value_of("params.j[ 199999 ].path . name") == "f199999"
    assert value_of("tasks.a.outputs.rows[7]") == 7
    assert value_of("params.l[0]") is None and value_of("params.l[1]") == [1]  # These fall back to the CEL library.
    for invalid in ("params.l[2]", "params.l[-1]", "params.l[1].x", "params.l['a']"):
        with pytest.raises(ExprError):
            value_of(invalid)


def test_evaluations_share_a_cost_budget() -> None:
    """Many evaluations in one step can block the daemon even if each is within its own limits."""
    program = compile_expr("range(100000).size() > 0", SCOPE)
    meter = Meter(left_bytes=1_000_000)
    assert evaluate(program, {}, meter=meter) is True
    with pytest.raises(ExprError) as caught:
        evaluate(program, {}, meter=meter)
    assert (caught.value.code, caught.value.field) == ("limit", "burst_bytes")
    with pytest.raises(ExprError):
        evaluate(compile_expr("1 < 2", SCOPE), {}, meter=meter)


def test_loop_steps_are_limited() -> None:
    assert run("tasks.a.outputs.rows.all(x, x >= 0)", 9_000) is True
    assert error_from("tasks.a.outputs.rows.all(x, x >= 0)", 20_000).field == "loop_steps"
    assert error_from("params.l.all(x, params.l.all(y, true))", 110).field == "loop_steps"


def test_map_input_length_is_limited() -> None:
    assert run("params.l.map(x, x)", 1_000) == list(range(1_000))
    error = error_from("params.l.map(x, x)", 1_001)
    assert error.field == "list_loop_items"
    assert "compute the list in a task" in error.message  # The cause of a failed run omits the hint.


def test_cheap_operations_accept_long_lists() -> None:
    assert run("sum(tasks.a.outputs.rows) + size(tasks.a.outputs.rows)", 100_000) == 4_999_950_000 + 100_000
    assert run("tasks.a.outputs.rows[99999]", 100_000) == 99_999
    assert run("range(100000)") == list(range(100_000))


def test_typical_filter_and_map_over_many_rows_is_allowed() -> None:
    rows = [{"name": f"model-{i}", "acc": i / 1000, "loss": 1.0, "more": "x" * 60} for i in range(1_000)]
    source = "params.l.filter(r, r.acc > 0.5 && r.loss < 2.0).map(r, {'n': r.name, 'acc': r.acc})"
    assert len(evaluate(compile_expr(source, SCOPE), {"params.l": rows})) == 499


def test_inputs_are_bounded() -> None:
    assert run("params.s + 'x'", 1_000_000) == "a" * 1_000_000 + "x"
    assert error_from("params.s + params.s", 1_000_000).field == "input_bytes"


@pytest.mark.full
def test_results_are_bounded() -> None:
    assert error_from("range(1000).map(i, range(500))").field == "result_nodes"


def test_deep_values_never_reach_the_library() -> None:
    deep: Any = 1
    for _ in range(200_000):
        deep = [deep]
    with pytest.raises(ExprError) as caught:
        evaluate(compile_expr("params.j == 1", SCOPE), {"params.j": deep})
    assert caught.value.field == "input_depth"
    while isinstance(deep, list):  # Unwrap one level at a time, because freeing the whole list would recurse.
        deep = deep.pop()


@pytest.mark.parametrize("text", ["a\0b", "\ud800"])
def test_strings_with_nul_or_surrogates_are_rejected(text: str) -> None:
    program = compile_expr("params.s + 'x'", SCOPE)
    with pytest.raises(ExprError):
        evaluate(program, {"params.s": text})
    with pytest.raises(ExprError):
        evaluate(compile_expr("params.j.a", SCOPE), {"params.j": {"a": 1, text: 2}})


LEAK = """
import resource
from ffd.core.expr import Scope, compile_expr, evaluate
program = compile_expr("sum(params.l) > 0 && params.l.all(x, x >= 0)", Scope(params={"l": "list<dyn>"}))
def grow(count):
    for _ in range(count):
        evaluate(program, {"params.l": list(range(1000))})
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
print(-grow(300) + grow(1500))
"""


@pytest.mark.full
def test_evaluations_do_not_leak_memory() -> None:
    """The CEL library leaks the arguments of Python functions. Here that would be 8 KB per evaluation, or 12 MB."""
    result = subprocess.run([sys.executable, "-c", LEAK], capture_output=True, check=True, text=True)
    assert int(result.stdout) < 6_000  # KiB
