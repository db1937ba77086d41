"""Tests for parsing workflow files: YAML 1.2 scalars, JSON, error positions and malicious input."""

import json
import subprocess
from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.api.submit import compile_worker
from ffd.compiler import DocumentLimits, Given, render
from ffd.compiler.source import compile_source, name_of, parse_source, source_lines
from ffd.core.repeats.source_files import SourceFiles, source_of, without_source

pytestmark = pytest.mark.process


def mapping(text: str) -> Any:
    parsed = parse_source(text.encode(), "a.yaml")
    assert parsed.is_readable
    assert parsed.faults == ()
    return parsed.mapping


def first_error(data: str | bytes, filename: str = "a.yaml", **limits: int) -> str:
    compiled = compile_source(
        data if isinstance(data, bytes) else data.encode(), filename, limits=DocumentLimits(**limits)
    )
    assert compiled.spec is None
    return f"{compiled.faults[0].line}:{compiled.faults[0].column} {compiled.faults[0].message}"


@pytest.mark.parametrize(
    ("scalar", "value"),
    [
        ("no", "no"),
        ("yes", "yes"),
        ("on", "on"),
        ("off", "off"),
        ("y", "y"),
        ("true", True),
        ("False", False),
        ("tRue", "tRue"),
        ("12:30", "12:30"),
        ("1:30:00", "1:30:00"),
        ("2026-01-01", "2026-01-01"),
        ("2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z"),
        ("010", 10),
        ("0o10", 8),
        ("0x1F", 31),
        ("0b1", "0b1"),
        ("1_000", "1_000"),
        ("-7", -7),
        ("+7", 7),
        ("1e3", 1000.0),
        ("1.", 1.0),
        (".5", 0.5),
        ("-1.5e-3", -0.0015),
        ("1.2.3", "1.2.3"),
        (".", "."),
        ("~", None),
        ("null", None),
        ("", None),
        ("=", "="),
        ("'1'", "1"),
        ('"true"', "true"),
        ("!!str 5", "5"),
        ("!!int '5'", 5),
        ("! 5", "5"),
        ("1h", "1h"),
        ("${{ x }}", "${{ x }}"),
        ("9" * 30, int("9" * 30)),
        ("9" * 500, "9" * 500),
        ("١", "١"),
    ],
)
def test_scalars_follow_yaml_1_2(scalar: str, value: Any) -> None:
    result = mapping(f"k: {scalar}\n")["k"]
    assert (result, type(result)) == (value, type(value))


def test_infinity_and_nan_parse_but_fail_validation() -> None:
    assert mapping("k: -.inf")["k"] == float("-inf")
    assert "finite" in first_error("params: {p: .nan}\ntasks: {a: {run: x}}")


def test_keys_are_strings() -> None:
    assert mapping("no: 1\n5: 2\ntrue: 3\nnull: 4\n") == {"no": 1, "5": 2, "true": 3, "null": 4}


def test_aliases_share_and_block_scalars_keep_their_lines() -> None:
    result = mapping("a: &x [1, {b: &y 2}]\nc: *x\nd: *y\ne: |\n  one\n  two\nf: >-\n  one\n  two\n")
    assert result["c"] is result["a"]
    assert (result["d"], result["e"], result["f"]) == (2, "one\ntwo\n", "one two")


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("a: [1", "1:6 invalid YAML"),
        ("a: {b: 1", "1:9 invalid YAML"),
        ("a: 'x", "invalid YAML: found unexpected end"),
        ("a:\n\tb: 1", "2:1 invalid YAML: tabs"),
        ("a: @x", "1:4 invalid YAML"),
        ("a: \x07", "the character \\x07 is not allowed"),
        ("é: [é, \x07", "1:8 the character"),
        ("a: 1\n--- \nb: 2", "2:1 found a second YAML document"),
        ("? [x]\n: 1", "a key must be a string"),
        ("&a [*a]", "1:5 alias `*a` refers to a value that contains it"),
        ("a: *b", "1:4 undefined anchor `&b`"),
        ("a: !!python/object:os.system x", "1:4 this YAML tag is not supported"),
        ("a: !x {b: 1}", "1:4 this YAML tag is not supported"),
        ("", "1:1 expected a map with `tasks`, got no value"),
        ("- a", "1:1 expected a map with `tasks`, got a list"),
        ("tasks: {a: {run: x}, a: {run: y}}", "1:22 duplicate key `a`"),
    ],
)
def test_parse_errors_report_their_position(text: str, expected: str) -> None:
    assert expected in first_error(text)


def test_invalid_utf8_is_rejected() -> None:
    assert first_error(b"name: a\nx: \xff") == "2:4 the file is not valid UTF-8"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{"tasks": {"a": {"run": "x"}', "1:28 invalid JSON: unexpected end of file"),
        ('{"tasks": \n tru}', "2:"),
        ('{"é": 1,}', "invalid JSON"),
        ('{"tasks": {"a": {"run": "x"}, "a": {"run": "y"}}}', "1:31 duplicate key `a`"),
        ('{"tasks": {"a": {"run": "x", "timeout": 5}}}', "1:41 expected a duration"),
        ('{"tasks": {"a": {"run": "\\u0022 ${{ params.x }}"}}}', "1:37 unknown parameter `x`"),
        ('{"tasks": {"a": {"run": "\\ud800"}}}', "invalid JSON"),
    ],
)
def test_json_errors(text: str, expected: str) -> None:
    assert expected in first_error(text, "a.json")


def test_format_is_detected() -> None:
    as_json = b'\xef\xbb\xbf  {"tasks": {"a": {"run": "x"}}}'
    flow = b"{tasks: {a: {run: x}}}"
    block = b"tasks:\n  a: {run: x}\n"
    specs = [compile_source(data).spec for data in (as_json, flow, block)]
    assert all(spec is not None and spec.tasks[0].script == "x" for spec in specs)
    assert compile_source(flow, "a.json").spec is None
    assert compile_source(block, format="json").spec is None
    assert compile_source(as_json.removeprefix(b"\xef\xbb\xbf"), "a.yaml").spec is not None


def test_workflow_name_defaults_to_the_filename() -> None:
    names = {
        "": "workflow",
        "x/My Run.v2.yaml": "my-run-v2",
        "12.yaml": "workflow",
        "a" * 99 + ".yaml": "a" * 63,
        "C:\\d\\ok_1.json": "ok_1",
        "2026-08-01_train.yaml": "train",
    }
    assert {file: name_of(file) for file in names} == names
    spec = compile_source(b"tasks: {a: {run: x}}", "conf/train.yaml").spec
    assert spec is not None and spec.name == "train"


def test_number_in_a_string_field_keeps_its_spelling() -> None:
    """Versions keep trailing zeros and account numbers keep leading zeros, including in `defaults`."""
    text = """
defaults: {env: {PYTHON: 3.10}}
tasks:
  a: {command: [tag, 1.10, -2.50], args: [0x1F], env: {ACCOUNT: 007, FLAG: True, RATE: &rate 1e-4, AGAIN: *rate}}
"""
    spec = compile_source(text.encode(), "a.yaml").spec
    assert spec is not None
    assert spec.tasks[0].argv == ("tag", "1.10", "-2.50", "0x1F")
    env = {"PYTHON": "3.10", "ACCOUNT": "007", "FLAG": "True", "RATE": "1e-4", "AGAIN": "1e-4"}
    assert spec.tasks[0].env == env


def test_crlf_in_a_script_is_normalized() -> None:
    spec = compile_source(b'{"tasks": {"a": {"run": "if true; then\\r\\n  echo ${{ 1 }}\\r\\nfi\\r\\n"}}}').spec
    assert spec is not None and spec.tasks[0].script == "if true; then\n  echo ${FFD_EXPR_0}\nfi\n"


def test_numbers_keep_their_spelling_in_both_formats() -> None:
    text = b'{"labels": {"release": 1.10}, "tasks": {"a": {"command": ["x", 1e-05], '
    text += b'"env": {"A": 0.00001, "B": 1.50, "C": 2}, '
    text += b'"resources": {"labels": {"cuda": 12.10}}}}}'
    specs = [compile_source(text, name).spec for name in ("a.yaml", "a.json", "a")]
    spec = specs[0]
    assert spec is not None and specs == [spec] * 3
    task = spec.tasks[0]
    assert (spec.labels, task.argv, task.env) == (
        {"release": "1.10"},
        ("x", "1e-05"),
        {"A": "0.00001", "B": "1.50", "C": "2"},
    )
    assert task.resources.node_labels == (("cuda", "12.10"),)


def test_a_leading_zero_is_refused_and_a_trailing_one_gets_a_warning() -> None:
    """YAML parses 3.10 and 0755 as numbers, but the author may have meant strings."""
    text = """
params: {cuda: 12.10, mode: 0755, rate: {type: float, default: 0.10}, lr: 1e-3, share: 1.0}
tasks:
  a: {matrix: {python: [3.9, 3.10]}, foreach: [01, 2], call: "m:f", with: {zone: {id: 007}}}
"""
    refused = [fault.path for fault in compile_source(text.encode(), "a.yaml").faults]
    assert refused == ["params.mode", "tasks.a.foreach[0]", "tasks.a.with.zone.id"]
    compiled = compile_source(text.encode(), "a.yaml", allows_mistakes=True)
    assert [(warning.path, warning.message.rpartition(" ")[2]) for warning in compiled.warnings] == [
        ("params.cuda", "12.1"), ("params.mode", "755"), ("tasks.a.matrix.python[1]", "3.1"),
        ("tasks.a.foreach[0]", "1"), ("tasks.a.with.zone.id", "7"),
    ]  # fmt: skip


def test_json_and_yaml_compile_to_the_same_spec() -> None:
    document = {
        "params": {"n": 1},
        "defaults": {"retry": 2},
        "tasks": {
            "a": {"run": 'echo "${{ params.n }}"', "outputs": {"x": "int"}},
            "b": {"command": ["x"], "when": "1 > 0"},
        },
    }
    as_json = compile_source(msgspec.json.encode(document), "w.json").spec
    as_yaml = compile_source(msgspec.yaml.encode(document), "w.yaml").spec
    assert as_json is not None and as_yaml is not None
    lines = [task.line for task in as_yaml.tasks]
    assert all(lines)
    assert msgspec.structs.replace(as_yaml, tasks=tuple(msgspec.structs.replace(t, line=0) for t in as_yaml.tasks)) == (
        msgspec.structs.replace(as_json, tasks=tuple(msgspec.structs.replace(t, line=0) for t in as_json.tasks))
    )


def test_alias_expansion_is_limited() -> None:
    lines = ["a: &a [x, x, x, x, x, x, x, x, x, x]"]
    lines += [f"{chr(98 + i)}: &{chr(98 + i)} [{', '.join(['*' + chr(97 + i)] * 10)}]" for i in range(12)]
    assert "expanded_nodes_count" in first_error("\n".join(lines))


@pytest.mark.parametrize("filename", ["a.json", "a.yaml"])
@pytest.mark.parametrize("items", ["[1, 2, 3, 4, 5, 6]", "[[[[[[1]]]]]]", '[{"a": {"b": [[[]]]}}, {}]'])
def test_both_formats_allow_the_same_number_of_values(filename: str, items: str) -> None:
    text = '{"tasks": {"a": {"run": "x", "foreach": ' + items + "}}}"
    assert compile_source(text.encode(), filename, limits=DocumentLimits(expanded_nodes_count=11)).spec is not None
    assert "expanded_nodes_count" in first_error(text, filename, expanded_nodes_count=10)


def test_yaml_that_starts_like_json_does_not_get_the_larger_limit() -> None:
    text = "{tasks: {a: {run: x}}}"
    assert compile_source(text.encode(), limits=DocumentLimits(yaml_bytes=len(text))).spec is not None
    assert "invalid JSON" in first_error(text, "", yaml_bytes=len(text) - 1)


def test_the_number_of_syntax_errors_is_limited() -> None:
    assert len(compile_source(b"- !x a\n" * 5, "a.yaml", limits=DocumentLimits(faults_count=3)).faults) == 3


@pytest.mark.parametrize("text", ["[" * 100_000, "{a: " * 100_000, "- " * 100_000, "? " * 100_000])
def test_depth_is_bounded_before_anything_recurses(text: str) -> None:
    assert "depth_count" in first_error(text) or "key must be a string" in first_error(text)


def test_deep_json() -> None:
    assert "depth_count" in first_error("[" * 100_000, "a.json")
    assert "depth_count" in first_error('{"tasks": ' + "[" * 100 + "]" * 100 + "}", "a.json")


def test_size_errors_name_the_limit() -> None:
    assert "yaml_bytes" in first_error("a" * 101, yaml_bytes=100)
    assert "source_bytes" in first_error('{"a": "' + "a" * 101, "a.json", source_bytes=100)


@pytest.mark.parametrize("filename", ["a.json", "a.yaml"])
def test_the_number_of_tasks_is_bounded_in_both_formats(filename: str) -> None:
    text = '{"tasks": {"a": {"run": "x"}, "b": {"run": "x"}, "c": {"run": "x"}}}'
    assert compile_source(text.encode(), filename, limits=DocumentLimits(tasks_count=3)).spec is not None
    assert "tasks_count" in first_error(text, filename, tasks_count=2)


def test_long_lines_are_cut_around_the_caret() -> None:
    text = (
        '{"tasks": {'
        + ", ".join(f'"t{i}": {{"run": "x"}}' for i in range(2_000))
        + ', "z": {"run": "x", "needs": ["t20000"]}}}'
    )
    compiled = compile_source(text.encode(), "a.json")
    shown = render(compiled.faults[0], source_lines(text.encode()), "a.json").splitlines()
    assert all(len(line) < 200 for line in shown)
    assert shown[1][shown[2].index("^") :].startswith('"t20000"')


def test_windows_line_endings() -> None:
    data = b"tasks:\r\n  a:\r\n    runn: x\r\n"
    compiled = compile_source(data, "a.yaml")
    assert render(compiled.faults[0], source_lines(data), "a.yaml").splitlines()[:2] == [
        "a.yaml:3:5: tasks.a.runn: unknown field `runn`",
        "  3 |     runn: x",
    ]


@given(st.text(max_size=80) | st.text(alphabet="{}[]:,-&*?!|>'\"% \n\tab1#", max_size=40))
def test_any_string_is_parsed_or_rejected(text: str) -> None:
    data = text.encode("utf-8", "surrogatepass")
    for filename in ("a.yaml", "a.json", ""):
        compiled = compile_source(data, filename)
        assert (compiled.spec is None) == bool(compiled.faults)
        for error in compiled.faults:
            assert render(error, source_lines(data), filename)


@given(st.binary(max_size=60))
def test_random_bytes_are_rejected(data: bytes) -> None:
    for filename in ("a.yaml", "a.json"):
        assert compile_source(data, filename).spec is None


VALUE = st.recursive(
    st.none()
    | st.booleans()
    | st.integers(-(2**60), 2**60)
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text(st.characters(codec="utf-8")),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.text(st.characters(codec="utf-8")), inner, max_size=3)
    ),
    max_leaves=15,
)


@given(st.dictionaries(st.text(st.characters(codec="utf-8")), VALUE, max_size=4))
def test_tracking_positions_does_not_change_parsed_json(value: dict[str, Any]) -> None:
    parsed = parse_source(msgspec.json.encode(value), "a.json")
    assert parsed.faults == ()
    assert parsed.mapping == value
    assert all(parsed.locate((key,), key=True)[0] == 1 for key in value)


def test_worker_process_compiles_to_the_same_result() -> None:
    """The worker returns tasks in chunks. Both the reassembled spec and the errors must match."""
    many = {f"t{number}": {"run": "true"} for number in range(3 * compile_worker.TASKS_PER_CHUNK + 1)}
    good = json.dumps({"name": "many", "tasks": many, "finally": {"last": {"run": "true"}}}).encode()
    for data in (good, b'{"tasks": {"a": {"runn": "true"}}}'):
        result = subprocess.run(
            compile_worker.COMMAND,
            input=compile_worker.encode_request(data, "", "auto", Given()),
            capture_output=True,
            check=True,
        )
        answer = msgspec.msgpack.decode(result.stdout, type=compile_worker.Answer)
        compiled = compile_source(data)
        spec = answer.spec()
        assert (spec and without_source(spec), answer.faults) == (compiled.spec, compiled.faults)
        assert spec is None or source_of(spec) == SourceFiles("", "auto", data, {})
        assert spec is None or len({id(task.env) for task in spec.tasks}) == 1  # equal values are shared
    assert answer.faults and not answer.row


def test_too_many_tasks_error_points_at_the_tasks_key() -> None:
    data = b'{"name": "tasks",\n "params": {"tasks": 1},\n "tasks": {"a": {"run": "x"}, "b": {"run": "x"}}}'
    (error,) = compile_source(data, limits=DocumentLimits(tasks_count=1)).faults
    assert (error.line, error.column, error.path) == (
        3,
        2,
        "tasks",
    ) and "the maximum is 1" in error.message
