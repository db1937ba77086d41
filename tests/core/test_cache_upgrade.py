"""Results that release d9722ce cached keep hitting, unless they may be wrong. Those miss once.

`cache_entries_d9722ce.json` holds the cache entries of each scenario. To write it, run this file as a script with the
Python interpreter of that release.
"""

import json
from pathlib import Path

import pytest

from ffd.core import events as ev
from ffd.core.model import AttemptId, Origin, Result
from ffd.core.reports import InputsRead
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

ENTRIES_FILE = Path(__file__).with_name("cache_entries_d9722ce.json")
SUB = (
    "{params: {lr: 1}, defaults: {cache: true}, "
    "tasks: {load: {run: a}, fit: {needs: [load], run: 'a ${{ params.lr }}'}}}"
)
SDK_SUB = "{params: {lr: 1}, tasks: {sdk: {run: a, cache: true}}}"
# The tasks of each scenario, and the items that run again after the upgrade. A task named `sdk` reads its inputs.
SCENARIOS = {
    "chain": ("a: {run: a, cache: true}, b: {run: b, cache: true, needs: [a]}", []),
    "sweep": ("t: {run: 'a ${{ matrix.a }} ${{ matrix.b }}', matrix: {a: [1, 2], b: [3, 4]}, cache: true}", []),
    "sweep over maps": ("t: {run: 'a ${{ item.lr }}', foreach: [{lr: 1, n: a}, {lr: 2, n: b}], cache: true}", []),
    "sweep with a computed value": ("t: {run: 'a ${{ item * 2 }}', foreach: [1, 2], cache: true}", []),
    "sweep without expressions": ("t: {run: a, foreach: [1, 1], cache: true}", []),
    "custom key": ("t: {run: a, foreach: [1, 2], cache: {key: [v1, '${{ item }}']}}", []),
    "SDK": ("sdk: {run: a, cache: true}", []),
    "GPUs without a gang": ("t: {run: a, resources: {gpus: 2}, cache: true}", []),
    "gang without GPUs": ("t: {run: a, gang: 2, cache: true}", []),
    "skipped first step": ("a: {run: a, when: 'false'}, t: {run: a, needs: {a: not-failed}, cache: true}", []),
    "plain value": ("a: {run: a, outputs: {x: string}}, t: {run: 'a ${{ tasks.a.outputs.x }}', cache: true}", ["a"]),
    "sub-workflow": (f"m: {{use: {SUB}}}, t: {{run: a, needs: [m], cache: true}}", []),
    "sub-workflow with the SDK": (f"m: {{use: {SDK_SUB}}}", []),
    "sweep over a sub-workflow": (
        f"m: {{use: {SUB}, foreach: [1, 2], with: {{lr: '${{{{ item }}}}'}}}}, t: {{run: a, needs: [m], cache: true}}",
        [],
    ),
    # The results below may be wrong.
    "repetitions": ("t: {run: 'a ${{ matrix.a }}', matrix: {a: [1], n: [1, 2, 3]}, cache: true}", ["t", "t1"]),
    "key with one of two axes": (
        "t: {run: a, matrix: {a: [1], n: [1, 2]}, cache: {key: ['${{ matrix.a }}']}}",
        ["t", "t1"],
    ),
    "files": ("t: {run: a, cache: {files: [f]}}, u: {run: a, needs: [t], cache: true}", ["t", "u"]),
    "gang with GPUs": ("t: {run: a, gang: 2, resources: {gpus: 1}, cache: true}", ["t"]),
    "behind a skipped step": (
        "a: {run: a, cache: true}, b: {run: a, needs: [a], when: 'false'}, "
        "t: {run: a, needs: {b: not-failed}, cache: true}",
        ["t"],
    ),
}


def new_cluster() -> Cluster:
    return Cluster(
        nodes(2, gpu_count=8), lambda attempt, rank: Behaviour(outputs={"x": "1"} if attempt.task == "a" else {})
    )


def run(cluster: Cluster, scenario: str) -> list[str]:
    """Run a scenario's workflow, and return the items that were executed."""
    before = len(cluster.of(ev.ItemAdmitted))
    document = from_yaml(f"{{params: {{p: 1}}, tasks: {{{SCENARIOS[scenario][0]}}}}}")
    cluster.send(submit(document, base_dir="/project", file_digests={"f": "1"}))
    for event in cluster.of(ev.ItemAdmitted)[before:]:
        if event.attempt.task.endswith("sdk"):
            cluster.send(InputsRead(event.attempt))
    cluster.run()
    return [f"{event.attempt.task}{event.attempt.item or ''}" for event in cluster.of(ev.ItemAdmitted)[before:]]


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_stored_results_hit_unless_they_may_be_wrong(scenario: str) -> None:
    cluster = new_cluster()
    entries = json.loads(ENTRIES_FILE.read_text())[scenario]
    assert entries
    for state in (cluster.state, cluster.ledger.replayed):
        state.next_workflow = 2
        for key, task, item, outputs, warnings in entries:
            state.result_cache.keep(key, Result(Origin(1, "demo.1", task, item, 1, 0), outputs, warnings))
    cluster.ledger._results = {
        AttemptId(1, task, max(item, 0), 1): ("default", outputs) for _, task, item, outputs, _ in entries
    }
    assert run(cluster, scenario) == SCENARIOS[scenario][1]
    assert run(cluster, scenario) == (["a"] if scenario == "plain value" else [])


def stored_entries(scenario: str) -> list[tuple]:
    cluster = new_cluster()
    run(cluster, scenario)
    results = {key: cluster.state.results.find(key)[0] for key, _ in cluster.state.results}
    return [(key, r.origin.task, r.origin.item, r.outputs, r.warnings) for key, r in results.items()]


if __name__ == "__main__":
    lines = (f" {json.dumps(scenario)}: {json.dumps(stored_entries(scenario))}" for scenario in SCENARIOS)
    ENTRIES_FILE.write_text("{\n" + ",\n".join(lines) + "\n}\n")
