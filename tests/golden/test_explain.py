"""Golden tests for `ffd why`, with one file for each reason that a task can be waiting.

Each file describes a scenario, followed by its output under `expected:`. To regenerate the output, run
`FFD_GOLDEN=write pytest tests/golden/test_explain.py`. Review every changed line before you commit it.

    nodes: [{count: 2, gpus: 8, model: H100, rack: r1}]   # named n1, n2, ...; other keys: cpus, taints
    policy: {preempt: "off"}
    run: {"a": {run: 2s, exit: 1}}                        # replica behavior; default: run for an hour
    do:                                                   # steps to run in order; see ACTIONS
      - submit: {name: one, project: p, tasks: {a: {gang: 2, resources: {gpus: 8}, run: work}}}
      - quota: {p: {gpus: 8, borrow: 0}}
      - wait: 2s
    ask: [{why: one.1/a}, {why: one.1/a, what_if: [gpus=4]}, {why: one.1/a, sees: [p]}]
"""

import difflib
import os

import pytest
from support.core.explain_world import DIRECTORY, NAMES, SEPARATOR, World


@pytest.mark.parametrize("name", NAMES)
def test_explanation(name: str) -> None:
    path = DIRECTORY / f"{name}.yaml"
    head, _, expected = path.read_text().partition(SEPARATOR)
    actual = "\n".join(f"  {line}".rstrip() for line in World(head).transcript()) + "\n"
    if os.environ.get("FFD_GOLDEN") == "write":
        path.write_text(head + SEPARATOR + actual)
        return
    changes = difflib.unified_diff(expected.splitlines(), actual.splitlines(), "expected", "actual", lineterm="", n=2)
    assert actual == expected, f"golden {name}:\n" + "\n".join(changes)
