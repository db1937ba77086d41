"""Find the approvals that a manual retry affects, so that an approval covers only the work that was approved.

A task with `approve` is a gate. It protects itself and every task that cannot start if the gate is rejected:

    build ─────────────┐
    review (approve) ──┴─► deploy ──► announce

`review` protects `deploy` and `announce`. If a retry changes one of them, or an upstream task such as `build`, then
`review` must be approved again. Only an approver may remove the gate, add approvers or move a task out from behind it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ffd.core.workflow.dag import Dag
from ffd.core.workflow.live import LiveWorkflow

PROTECTING_CONDITIONS: Final = ("success", "not-failed")  # the dependency conditions that a rejection never satisfies


def outdated_approvals(live: LiveWorkflow, dag: Dag, changed: Iterable[str]) -> list[str]:
    """Return the approved gates that protect a task whose definition or inputs change.

    `dag` is the definition for the retry, and `changed` names its new and modified tasks.
    """
    affected = dict.fromkeys(changed)
    dag.add_downstream(affected)
    stack = list(affected)
    while stack:
        needs = dag.tasks[stack.pop()].needs
        parents = [n.task for n in needs if n.outcome in PROTECTING_CONDITIONS and n.task not in affected]
        affected.update(dict.fromkeys(parents))
        stack += parents
    gates = (name for name, task in dag.tasks.items() if task.approve and name in affected and name in live.tasks)
    return [name for name in gates if live.tasks[name].row.approval is not None]


def weakened_gates(old: Dag, new: Dag) -> list[str]:
    """Return the gates of `old` that `new` removes, opens to other approvers, or lets a protected task bypass."""
    return [name for name, task in old.tasks.items() if task.approve and _is_weakened(name, old, new)]


def _is_weakened(gate: str, old: Dag, new: Dag) -> bool:
    approvers = new.tasks[gate].approve if gate in new.tasks else ()
    if not approvers or not set(approvers) <= set(old.tasks[gate].approve):
        return True
    still_protected = _protected(new, gate)
    return any(name in new.tasks and name not in still_protected for name in _protected(old, gate))


def _protected(dag: Dag, gate: str) -> dict[str, None]:
    reached, stack = {gate: None}, [gate]
    while stack:
        edges = dag.vertices[stack.pop()].children
        children = [child for child, outcomes in edges if "failed" not in outcomes and child not in reached]
        reached.update(dict.fromkeys(children))
        stack += children
    return reached
