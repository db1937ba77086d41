"""Test that a small workflow file cannot expand into a huge one. `bench/expansion.py` measures the cost."""

import json
from random import Random
from typing import Any

import msgspec
import pytest

from ffd.compiler import Compiled, DocumentLimits, Given
from ffd.compiler.source import compile_source
from ffd.compiler.tasks import TaskReader

TRUE = {"run": "true"}
TEXT = "x" * 100_000


def tasks(count: int, task: dict[str, Any]) -> dict[str, Any]:
    return {f"t{index}": task for index in range(count)}


def compile_files(files: list[Any], given: Given | None = None, **limits: int) -> Compiled:
    """Compile the first of the files, which are named 0.json, 1.json and so on. A string is YAML."""
    documents = {f"{number}.json": json.dumps(file).encode() for number, file in enumerate(files)}
    source, name = (files[0].encode(), "0.yaml") if isinstance(files[0], str) else (documents["0.json"], "0.json")
    return compile_source(source, name, documents=documents, given=given, limits=DocumentLimits(**limits))


def sweep(file: int, count: Any, **fields: Any) -> dict[str, Any]:
    return {"use": f"{file}.json", "foreach": f"range({count})", **fields}


LEAF = {"tasks": {"t": TRUE}}
OVERSIZED = {
    "nested": ("uses_count", [*({"tasks": tasks(10, {"use": f"{n}.json"})} for n in range(1, 8)), LEAF]),
    "nested sweeps": ("uses_count", [{"tasks": {"t": sweep(1, 100)}}, {"tasks": {"t": sweep(2, 100)}}, LEAF]),
    "nested and invalid": ("uses_count", [*({"x": 1, "tasks": tasks(10, {"use": f"{n}.json"})} for n in range(1, 9))]),
    "count from an argument": (
        "uses_count",
        [
            {"tasks": {"t": sweep(1, 50, **{"with": {"n": "${{ item }}"}})}},
            {"params": {"n": 0}, "tasks": {"t": sweep(2, "params.n")}},
            LEAF,
        ],
    ),
    "tasks": ("used_tasks_count", [{"tasks": {"t": sweep(1, 1_000)}}, {"tasks": tasks(21, TRUE)}]),
    "dependencies": ("edges_count", [{"tasks": {"t": sweep(1, 1_000)}}, {"tasks": {"t": {"needs": ["a"] * 2_001}}}]),
    "defaults": ("expanded_bytes", [{"defaults": {"files": {"a": TEXT}}, "tasks": tasks(1_400, TRUE)}]),
    "non-ASCII": ("expanded_bytes", [{"defaults": {"files": {"a": "€" * 100_000}}, "tasks": tasks(500, TRUE)}]),
    "finally": ("expanded_bytes", [{**LEAF, "defaults": {"env": {"A": TEXT}}, "finally": tasks(1_400, TRUE)}]),
    "storage": ("expanded_bytes", [{"storage": {"claim": "a", "mount": f"/{TEXT}"}, "tasks": tasks(1_400, TRUE)}]),
    "alias": ("expanded_bytes", [f"tasks:\n t: &t {{run: {TEXT}}}\n" + "".join(f" t{n}: *t\n" for n in range(1_400))]),
    "copies": ("expanded_bytes", [{"tasks": {"t": sweep(1, 1_000)}}, {"tasks": {"t": {"run": TEXT * 2}}}]),
    "arguments": (
        "param_bytes",
        [{"tasks": {"t": sweep(1, 1_000, **{"with": {"x": TEXT * 2}})}}, {"params": {"x": ""}, **LEAF}],
    ),
    "param in defaults": (
        "expanded_bytes",
        [{"params": {"x": TEXT}, "defaults": {"image": "${{ params.x }}"}, "tasks": tasks(1_400, TRUE)}],
    ),
}


@pytest.mark.parametrize("case", OVERSIZED)
def test_oversized_workflow_is_rejected_before_any_task_is_compiled(case: str, monkeypatch: Any) -> None:
    limit, files = OVERSIZED[case]
    read, compiled_tasks = TaskReader.read, []

    def spy(self: TaskReader, name: str, raw: Any, *args: Any) -> Any:
        if raw.use is msgspec.UNSET:
            compiled_tasks.append(name)
        return read(self, name, raw, *args)

    monkeypatch.setattr(TaskReader, "read", spy)
    (fault,) = compile_files(files).faults
    assert (fault.code, fault.message.endswith(f"(limit {limit})"), fault.line) == ("limit", True, 1)
    assert compiled_tasks == []


def test_limit_counts_the_submitted_params() -> None:
    files = [{"params": {"n": 2}, "tasks": {"ok": TRUE, "big": sweep(1, "params.n")}}, {"tasks": tasks(30, TRUE)}]
    assert compile_files(files).faults == ()
    (fault,) = compile_files(files, Given(texts={"n": "700"})).faults
    assert (fault.path, fault.code) == ("tasks.big", "limit")


@pytest.mark.parametrize(
    ("limits", "inner"),
    [
        ({"edges_count": 3_000}, {"a": sweep(2, 20), **tasks(20, {**TRUE, "needs": {"a": "done"}})}),
        ({"expanded_bytes": 80_000}, {"a": sweep(2, 20), **tasks(20, {"command": ["${{ tasks.a.outputs.x }}"]})}),
    ],
)
def test_growth_from_inlining_counts_once_for_each_copy(limits: dict[str, int], inner: dict[str, Any]) -> None:
    files = [{"tasks": inner}, {"tasks": {"t": {**TRUE, "outputs": {"x": "int"}}}}]
    assert compile_files([{"tasks": {"t": sweep(1, 2)}}, *files], **limits).faults == ()
    (fault,) = compile_files([{"tasks": {"t": sweep(1, 10)}}, *files], **limits).faults
    assert fault.message.endswith(f"(limit {next(iter(limits))})")


@pytest.mark.parametrize("seed", range(20))
def test_counts_match_the_compiled_workflow(seed: int) -> None:
    """A random workflow compiles with limits at its real size, and not with lower ones."""
    rng, files = Random(seed), []
    for level in range(3):
        uses = {f"u{n}": sweep(level + 1, rng.choice([1, 2, "params.n"])) for n in range(rng.randint(1, 2))}
        for use in uses.values():
            use["with"] = {"n": rng.choice([1, "${{ item + 1 }}", "${{ params.n }}"])}
        own = tasks(rng.randint(1, 3), TRUE) | (uses if level < 2 else {})
        files.append({"params": {"n": 2}, "defaults": {"env": {"A": "x" * rng.randint(5_000, 9_000)}}, "tasks": own})
    spec = compile_files(files).spec
    assert spec is not None
    sizes = {
        "uses_count": len(spec.subworkflows),
        "used_tasks_count": len(spec.tasks) - len(files[0]["tasks"]) + len(spec.params) - 1,
    }
    size_bytes = len(msgspec.msgpack.encode(spec))
    assert compile_files(files, **sizes, expanded_bytes=3 * size_bytes).spec == spec
    for limit, size in {**sizes, "expanded_bytes": size_bytes * 9 // 10}.items():
        assert f"(limit {limit})" in compile_files(files, **{limit: size - 1}).faults[0].message
