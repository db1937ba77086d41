"""Tests for the text rendering of a workflow graph and its summary statistics."""

from typing import Any

from ffd.compiler import compile_document, render_graph, summary
from ffd.core.spec import Spec


def spec(tasks: dict[str, Any], **fields: Any) -> Spec:
    result = compile_document({"name": "w", "tasks": {k: {"run": "x", **v} for k, v in tasks.items()}, **fields})
    assert result.spec is not None, result.faults
    return result.spec


def graph(tasks: dict[str, Any], **fields: Any) -> list[str]:
    return render_graph(spec(tasks, **fields)).splitlines()


def test_a_diamond() -> None:
    lines = graph({"a": {}, "b": {"needs": ["a"]}, "c": {"needs": ["a"]}, "d": {"needs": ["b", "c"]}})
    assert lines == [
        "w: 4 tasks, 4 edges, 3 layers",
        "",
        "●  a",
        "├─╮",
        "● │  b",
        "│ ●  c",
        "├─╯",
        "●  d",
    ]


def test_independent_tasks_are_separated_by_a_blank_line() -> None:
    assert graph({"a": {}, "b": {}})[2:] == ["●  a", "", "●  b"]


def test_edge_spans_other_columns() -> None:
    tasks = {"a": {}, "b": {"needs": ["a"]}, "c": {"needs": ["a"]}, "d": {"needs": ["a"]}, "e": {"needs": ["b", "d"]}}
    assert graph(tasks)[2:] == ["●  a", "├─┬─╮", "● │ │  b", "│ ●  c", "● │  d", "●  e"] or graph(tasks)[2:] == [
        "●  a",
        "├─┬─╮",
        "● │ │  b",
        "│ ● │  c",
        "│   ●  d",
        "├───╯",
        "●  e",
    ]


def test_labels_describe_each_task() -> None:
    tasks = {
        "many": {"foreach": "range(64)", "outputs": {"n": "int"}},
        "dyn": {"foreach": "tasks.many.outputs.n"},
        "train": {
            "needs": {"dyn": "done"},
            "gang": {"replicas": 16, "min": 8, "topology": "same-rack", "launcher": "torchrun"},
            "resources": {"gpus": "H100:8"},
            "when": "sum(tasks.many.outputs.n) > 1",
        },
        "repair": {"needs": {"train": "failed"}, "resources": {"mig": {"profile": "1g.10gb", "count": 2}}},
    }
    text = "\n".join(graph(tasks, **{"finally": {"last": {"run": "x"}}}))
    assert "many  [64 items]" in text
    assert "dyn  [one item per element]" in text
    assert "[gang of 16 (at least 8, same-rack, torchrun), 8×H100 each]  if dyn ended  when sum(" in text
    assert "repair  [2×1g.10gb]  if train failed" in text
    assert text.endswith("finally:\n●  last")
    assert "at least 130 GPUs" in text


def test_a_thousand_tasks_stay_readable() -> None:
    chain = {f"t{i}": {"needs": [f"t{i - 1}"] if i else []} for i in range(1_000)}
    assert graph(chain)[2:] == ["●  t0 … t999  ×1000  [999 edges among them]"]
    wide = {"a": {}, **{f"s_{i}": {"needs": ["a"]} for i in range(1_000)}, "z": {"needs": ["s_0", "s_999"]}}
    assert graph(wide)[2:] == ["●  a", "●  s_0 … s_999  ×1000", "●  z"]
    ring = {}
    for i in range(500):
        ring[f"a{i}"] = {"needs": [f"b{i - 1}"] if i else []}
        ring[f"b{i}"] = {"needs": [f"a{i}"]}
    lines = graph(ring)
    assert lines[2] == "layer    1        1 task: a0"
    assert len(lines) < 110


def test_ascii() -> None:
    text = render_graph(spec({"a": {}, "b": {"needs": ["a"]}, "c": {"needs": ["a"]}}), ascii_only=True)
    assert text.isascii()


def test_summary_statistics() -> None:
    stats = summary(
        spec(
            {
                "a": {"matrix": {"k": [1, 2], "j": [1, 2, 3]}, "resources": {"gpus": 1}},
                "b": {"needs": ["a"], "gang": 4, "resources": {"gpus": 8}},
                "c": {"needs": ["a"], "gang": 30},
            },
            **{"finally": {"z": {"run": "x"}}},
        )
    )
    assert (stats.tasks_count, stats.finally_count, stats.edges_count, stats.depth_count) == (3, 1, 2, 3)
    assert (stats.items_count, stats.gpus_count, stats.is_exact) == (9, 6 + 32, True)
    assert (stats.largest_gang_task, stats.largest_gang_replicas_count, stats.largest_gang_gpus_count) == ("b", 4, 32)
    assert summary(spec({"a": {"foreach": "params.l"}}, params={"l": [1]})).is_exact is False


def test_depth_of_a_deep_chain_does_not_recurse() -> None:
    chain = {f"t{i}": {"needs": [f"t{i + 1}"] if i < 4_999 else []} for i in range(5_000)}
    assert summary(spec(chain)).depth_count == 5_000
