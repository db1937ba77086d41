"""Test the string method `replace` in expressions."""

from random import Random
from typing import Any

import pytest

from ffd.core.expr import ExprError, Scope, compile_expr, evaluate

SCOPE = Scope(params={"model": "string", "n": "int", "rows": "list<dyn>"}, item="dyn")
VALUES = {"params.model": "org/big.v1", "params.n": 2, "params.rows": [{"name": "a/b"}, {"name": 3}], "item": "é/x"}


def value_of(source: str) -> Any:
    return evaluate(compile_expr(source, SCOPE), VALUES)


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ('item.replace("/", "-")', "é-x"),
        ('params.model.replace("/", "-").replace(".", ",")', "org-big,v1"),
        ('"out/" + params.model.replace("/", item.replace("/", "")) + ".bin"', "out/orgéxbig.v1.bin"),
        ('("a/" + item).replace("/", "")', "aéx"),
        ('string(sum([params.n, 1])).replace("3", "three")', "three"),
        ('params.rows[0].name.replace("/", "_").startsWith("a_")', True),
        ('size(item.replace("/", "")) + size(params.model)', 12),
        ('params.n > 2 ? params.rows[1].name.replace("a", "b") : "unused"', "unused"),
        ('[1, 2].map(n, item.replace("/", "") + string(n))', ["éx1", "éx2"]),
        ('!"a".replace("a", "b").contains("a")', True),
        ('{"replace": 1}.replace', 1),
    ],
)
def test_replace_works_wherever_a_string_can_appear(source: str, expected: Any) -> None:
    assert value_of(source) == expected


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ('item.replace("/")', "takes two arguments"),
        ("item.replace()", "takes two arguments"),
        ('item.replace("/", )', "takes two arguments"),
        ('params.n.replace("1", "2")', "applies only to strings"),
        ('params.rows[1].name.replace("a", "b")', "applies only to strings, not to an int"),
        ('params.rows.map(row, row.name.replace("a", "b"))', "cannot use the loop variable `row`"),
        ("params.model" + '.replace("", params.model)' * 8, "longer than 1048576 bytes"),
        ("item" + '.replace("","")' * 250, "at most 32 times"),
    ],
)
def test_misuse_of_replace_is_a_clear_error(source: str, message: str) -> None:
    with pytest.raises(ExprError, match=message):
        value_of(source)


def test_malformed_calls_raise_only_expression_errors() -> None:
    rng, failures_count = Random(0), 0
    pieces = [".replace(", '.replace("a", "b")', '"a"', ",", ")", "(", "[", "]", "item", "params", ".model", "sum", "+"]
    for _ in range(3_000):
        try:
            value_of(" ".join(rng.choices(pieces, k=rng.randint(1, 7))))
        except ExprError:
            failures_count += 1
    assert 0 < failures_count < 3_000
