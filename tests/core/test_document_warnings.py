"""Test that warnings about scripts and numbers appear when something is wrong, and only then."""

from random import Random

import pytest
import yaml

from ffd.compiler.params import number_warnings
from ffd.compiler.source import compile_source
from ffd.testing.builders import from_yaml


def warnings_of(text: str) -> list[str]:
    compiled = compile_source(text.encode(), "a.yaml")
    assert compiled.spec is not None, compiled.faults
    return [warning.message for warning in compiled.warnings]


@pytest.mark.parametrize("seed", range(60))
def test_scripts_written_by_a_yaml_library_get_no_warning(seed: int) -> None:
    rng = Random(seed)
    words = ["echo", "--rate=0.1", '"a: b"', "'c'", "x" * 30, *rng.choice([[], ["é"]])]
    lines = ["echo " + " ".join(rng.choices(words, k=rng.randint(1, 25))) for _ in range(rng.choice([1, 1, 3]))]
    assert warnings_of(yaml.safe_dump({"tasks": {"t": {"run": "\n".join(lines) + rng.choice(["", "\n"])}}})) == []


@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize("script", ["a\nb", "'a\nb'", '"a\nb"', "a\n\nb\nc", "echo" + " word" * 30 + "\nb"])
def test_commands_that_yaml_joins_get_a_warning(script: str, newline: str) -> None:
    text = "tasks:\n  t:\n    run: " + script.replace("\n", "\n      ") + "\n"
    assert warnings_of(text.replace("\n", newline)) == ["YAML joins the lines of this script into one"]


@pytest.mark.parametrize(
    ("default", "text", "expected"),
    [
        ("1.5", "1.20", "`1.20` is parsed as the number 1.2;"),
        ("1", "007", "`007` is parsed as the number 7;"),
        ("[]", "[3.9, 3.10]", "`3.10` is parsed as the number 3.1;"),
        ("[]", '["3.10", 10, 1.0]', ""),
        ("1.5", "1e-05", ""),
        ("a", "1.20", ""),
    ],
)
def test_command_line_value_that_loses_digits_gets_a_warning(default: str, text: str, expected: str) -> None:
    spec = from_yaml(f"params: {{v: {default}}}\ntasks: {{t: {{run: t}}}}")
    assert [expected in warning for warning in number_warnings(spec, {"v": text})] == ([True] if expected else [])


def test_when_with_item_suggests_filter() -> None:
    (fault,) = compile_source(b"tasks: {t: {run: t, foreach: [1, 2], when: item > 1}}").faults
    example = fault.hint.partition("e.g. ")[2]
    assert warnings_of(f"params: {{sizes: [1, 2]}}\ntasks:\n  t:\n    run: t\n    {example}") == []
