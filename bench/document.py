"""Measure workflow file compilation and expression evaluation, without a daemon.

The baselines call the underlying JSON, YAML and CEL libraries directly.
"""

import time
from collections.abc import Callable
from typing import Any

import msgspec
import yaml

from bench.table import show, verdict
from ffd.compiler.source import compile_source
from ffd.core.expr import Scope, compile_expr, evaluate

TASKS_COUNT = 100_000
YAML_COUNT = 1_000
SMALL_COUNT = 300
EVALUATIONS_COUNT = 50_000


def tasks(count: int) -> dict[str, Any]:
    """Build a chain of `count` minimal tasks."""
    return {f"t{i}": {"needs": [f"t{i - 1}"] if i else [], "command": ["true"]} for i in range(count)}


def json_document(count: int) -> bytes:
    return msgspec.json.encode({"name": "bench", "tasks": tasks(count)})


def yaml_document(count: int) -> bytes:
    """Build a typical block-style YAML workflow whose tasks set resources and environment variables."""
    template = (
        "  t{0}:\n    needs: [{1}]\n    command: [python, train.py, --epochs, '{0}']\n"
        "    resources: {{cpus: 2, memory: 4Gi}}\n    env:\n      MODE: fast\n"
    )
    body = "".join(template.format(i, f"t{i - 1}" if i else "") for i in range(count))
    return f"name: bench\ntasks:\n{body}".encode()


def best_s(work: Callable[[], object], rounds: int) -> float:
    durations_s = []
    for _ in range(rounds):
        start = time.perf_counter()
        work()
        durations_s.append(time.perf_counter() - start)
    return min(durations_s)


def compile_time_s(data: bytes, filename: str, rounds: int) -> float:
    assert compile_source(data, filename).spec is not None
    return best_s(lambda: compile_source(data, filename), rounds)


def evaluations_per_s() -> tuple[float, float]:
    """Return the evaluations per second of one condition, through ffd and directly through the CEL library."""
    from cel_expr_python import cel

    scope = Scope(params={"steps": "int"}, tasks={"train": {"loss": "float"}})
    program = compile_expr("params.steps > 10 && tasks.train.outputs.loss < 2.2", scope, expect="bool")
    values = {"params.steps": 60_000, "tasks.train.outputs.loss": 1.5}
    bare = cel.NewEnv(variables={"a": cel.Type.INT, "b": cel.Type.DOUBLE}).compile("a > 10 && b < 2.2")

    def ours() -> None:
        for _ in range(EVALUATIONS_COUNT):
            evaluate(program, values)

    def baseline() -> None:
        for _ in range(EVALUATIONS_COUNT):
            bare.eval(data={"a": 60_000, "b": 1.5}).value()

    return EVALUATIONS_COUNT / best_s(ours, 2), EVALUATIONS_COUNT / best_s(baseline, 2)


def main() -> None:
    large, small, text = json_document(TASKS_COUNT), json_document(SMALL_COUNT), yaml_document(YAML_COUNT)
    json_baseline_s = best_s(lambda: msgspec.json.decode(large), 2)
    json_s = compile_time_s(large, "bench.json", 2)
    small_us = compile_time_s(small, "bench.json", 50) / SMALL_COUNT * 1e6
    yaml_baseline_s = best_s(lambda: yaml.compose(text.decode(), Loader=yaml.CSafeLoader), 3)
    yaml_s = compile_time_s(text, "bench.yaml", 3)
    ours, library = evaluations_per_s()
    show(
        [
            (f"baseline: msgspec.json.decode, {TASKS_COUNT:,} tasks", f"{json_baseline_s:.2f} s", ""),
            (f"compile JSON, {TASKS_COUNT:,} tasks", f"{json_s:.2f} s", verdict(json_s, 3, 1, less=True)),
            (f"compile JSON, {SMALL_COUNT} tasks", f"{small_us:.1f} us/task", verdict(small_us, 15, 10, less=True)),
            (f"baseline: yaml.compose (C), {YAML_COUNT:,} tasks", f"{yaml_baseline_s * 1e3:.0f} ms", ""),
            (f"compile YAML, {YAML_COUNT:,} tasks", f"{yaml_s * 1e3:.0f} ms", f"{YAML_COUNT / yaml_s:,.0f} tasks/s"),
            ("baseline: the CEL library alone", f"{library:,.0f} /s", ""),
            ("evaluate a condition with two variables", f"{ours:,.0f} /s", f"{1e6 / ours:.1f} us each"),
        ]
    )
