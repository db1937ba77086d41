"""A workload that keeps a journal, so that crash tests can check that every replica ran exactly once."""

import json
from collections import Counter
from pathlib import Path
from typing import Any

ECHO_REPLICA = 'echo "$FFD_WORKFLOW $FFD_TASK $FFD_ITEM $FFD_ATTEMPT $FFD_RANK'


def document(journal: Path, gate: Path) -> bytes:
    """Return a workflow file with a fan-out, a gang and a task that uses upstream outputs.

    The task `held` runs until the test creates the file `gate`.
    """
    begin, end = f'{ECHO_REPLICA} begin" >> {journal}\n', f'{ECHO_REPLICA} end" >> {journal}\n'
    tasks: dict[str, Any] = {
        "many": {
            "foreach": list(range(6)), "outputs": {"rows": "int"},
            "run": f"{begin}echo rows=$FFD_ITEM >> $FFD_OUTPUT\n{end}",
        },
        "gang": {"gang": 2, "run": begin + end},
        "sum": {"run": begin + "test ${{ sum(tasks.many.outputs.rows) }} -eq 15\n" + end},
        "held": {"run": f"{begin}until [ -e {gate} ]; do sleep 0.2; done\n{end}"},
    }  # fmt: skip
    return json.dumps({"name": "load", "tasks": tasks}).encode()


def lines_of(journal: Path) -> list[str]:
    return journal.read_text().splitlines() if journal.exists() else []


def assert_ran_exactly_once(lines: list[str], workflows: list[int]) -> None:
    """Check that every replica started and finished exactly once, on its first attempt."""
    counts = Counter(lines)
    assert [line for line, count in counts.items() if count > 1] == []
    expected = [f"{w} {task} {item} 1 {rank}" for w in workflows for task, item, rank in _replicas()]
    assert sorted(counts) == sorted(f"{replica} {phase}" for replica in expected for phase in ("begin", "end"))


def _replicas() -> list[tuple[str, int, int]]:
    return [*(("many", item, 0) for item in range(6)), ("gang", 0, 0), ("gang", 0, 1), ("sum", 0, 0), ("held", 0, 0)]
