"""Add the order of a selected dict's keys to the cache key of a task in a Python workflow.

A cache key otherwise ignores that order. Releases before 0.7.0 gave a task `config["w"]` with sorted keys, so their
result must not be reused for another order. They passed a whole `config` unchanged, so such a task keeps its key.
If it gets another order, `hit_checks` rejects the result.
"""

from __future__ import annotations

from ffd.core.expr import references
from ffd.core.expr.key_order import has_unsorted_keys, key_lists
from ffd.core.roles import role_tasks
from ffd.core.spec import SUBWORKFLOW_SEPARATOR, Task, Template
from ffd.core.spec_rules.cache_arguments import expressions_in_data
from ffd.core.workflow.dag import Dag
from ffd.core.workflow.expr_context import ExprContext
from ffd.core.workflow.live import LiveWorkflow


def selected_orders(live: LiveWorkflow, task: Task, item: int) -> list[list[str]]:
    """Return the keys of the dicts that expressions compute for an item's arguments, or [] if all are sorted."""
    values = [
        ExprContext(live, role, item).evaluate_source(source)
        for role in role_tasks(task)
        for source in expressions_in_data(role.with_)
        if _is_computed(live.dag, task, source)
    ]
    return key_lists(values) if has_unsorted_keys(values) else []


def _is_computed(dag: Dag, task: Task, source: str) -> bool:
    """Return whether an expression's value may have passed through an operation, here or on its way to a variable."""
    if references(source) != (source,):
        return True
    root, _, rest = source.partition(".")
    if root == "item" and isinstance(task.foreach, Template):
        return _is_computed(dag, task, task.foreach.expressions[0])
    if root == "tasks":
        copies = dag.copies.get(rest.partition(".")[0], [])
        output = rest.rpartition(".")[2]
        return any(_is_computed(dag, task, copy.results[output]) for copy in copies[:1] if output in copy.results)
    if root == "params" and SUBWORKFLOW_SEPARATOR not in rest:
        return False
    return dag.spec.has_selected_dicts or rest in dag.computed.params
