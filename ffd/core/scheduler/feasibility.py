"""Could the cluster take a gang at all, were it empty? Worked out once for each request and inventory.

Called by submit (which warns), `explain` and `ffd simulate`. Never here: what is free now (nearest).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable

import msgspec
import numpy as np

from ffd.core.cluster.capacity import NodeSpace, could_host, misfit
from ffd.core.cluster.node_capacity import condition_text, without_others
from ffd.core.cluster.node_health import closed_text
from ffd.core.cluster.topology import SAME_NODE
from ffd.core.quota.admission import permanent_quota_block
from ffd.core.quota.tenant_tree import Tenant
from ffd.core.scheduler.fit_index import finder_of
from ffd.core.scheduler.placement import find_places
from ffd.core.spec import Resources, Task
from ffd.core.state.apply import State

WHERE = {"any": "", "compact": " on whole nodes"}
VERDICTS_MOST_COUNT = 1_024  # requests whose verdict on the empty cluster is remembered


def unschedulable_reason(state: State, tenant: Tenant, task: Task) -> str:
    """Why the gang can never run, as the quotas and the cluster are, even if nothing else ran; "" when it can."""
    never = permanent_quota_block(state.tenancy, tenant, task.resources, task.gang.min_replicas or task.gang.replicas)
    return never.text() if never is not None else never_fits(state, task)


def never_fits(state: State, task: Task) -> str:
    """Why the gang would not fit even if every node were empty and open; "" when it would."""
    return _remembered(state, task, (task.resources, task.gang), ())


def never_fits_open(state: State, task: Task) -> str:
    """The same, of the nodes that take work now."""
    space, tolerate = state.space, task.resources.tolerate
    closed = tuple(name for name in space.closed if name in space.nodes)
    closed += tuple(one.node.name for one in space.unwell if condition_text(one.node, tolerate))
    return _remembered(state, task, (task.resources, task.gang, closed), closed) if closed else never_fits(state, task)


def _remembered(state: State, task: Task, key: Hashable, closed: tuple[str, ...]) -> str:
    known = state.space.verdicts
    found = known.get(key)
    if found is None:
        if len(known) >= VERDICTS_MOST_COUNT:
            known.clear()
        with state.space.emptied().trial() as trial:
            for name in closed:
                trial.close(name, "closed")
            found = known[key] = _never_fits(state, task)
    return found


def _never_fits(state: State, task: Task) -> str:
    """Tried on the empty twin of the inventory, as it is now."""
    ask, empty = task.resources, state.space.emptied()
    least = task.gang.min_replicas or task.gang.replicas
    if find_places(empty, ask, task.gang, least) is not None:
        return ""
    hosts = [one for one in empty.order if could_host(one.node, ask)]
    if not hosts:
        reasons = Counter(misfit(one.node, ask) for one in empty.order)
        whose = {1: "one node", len(empty.order): "every node"}
        words = (f"{whose.get(count, f'each of {count} nodes')} {why}" for why, count in sorted(reasons.items()))
        return "; ".join(words) or "there are no nodes"
    at_once = sum(one.room(ask) for one in hosts)
    word = task.gang.topology
    where = WHERE.get(word, f" in one {word} domain")
    known = word in (*WHERE, SAME_NODE) or empty.topology.level(word).is_labelled
    lonely = "" if known else f"; no node has a label that tells its {word}, so each counts as one of its own"
    return f"it needs {least} replicas at once{where}, and all nodes together have room for {at_once}{lonely}"


def unfit_counts(state: State, ask: Resources) -> dict[str, int]:
    """Why nodes cannot host a replica, though they were empty: reason -> nodes. Static reasons, then how they are."""
    space = state.space
    mirror = finder_of(space).mirror
    rest = msgspec.structs.replace(ask, node_labels=())
    by_kind = [misfit(node, rest) for node in mirror.kind_nodes]
    sizes = np.bincount(mirror.kinds, minlength=len(by_kind)).tolist() if by_kind else []
    counts: dict[str, int] = {}
    for reason, size in zip(by_kind, sizes, strict=True):
        if reason:
            counts[reason] = counts.get(reason, 0) + size
    if ask.node_labels:
        for one in space.order:
            reason = misfit(one.node, ask)
            if reason.startswith("has no label"):
                counts[reason] = counts.get(reason, 0) + 1
    for name in space.closed:
        shut = space.nodes.get(name)
        if shut is not None and not misfit(shut.node, ask):
            word = _closed_word(state, shut)
            counts[word] = counts.get(word, 0) + 1
    return dict(sorted(counts.items()))


def _closed_word(state: State, one: NodeSpace) -> str:
    """In one word: who closed it, and why, is for `ffd nodes`."""
    if not state.health.mark(one.node.name).is_closed:
        return "ends too early"  # only for some (lasting)
    return f"is {closed_text(state.health.mark(one.node.name)).partition(' ')[0].rstrip(':;') or 'closed'}"


def closed_hosts(state: State, ask: Resources) -> list[str]:
    """Closed nodes that could host a replica, each with why it is closed."""
    nodes, closed = state.space.nodes, dict(state.space.closed)
    for one in state.space.unwell:
        how = condition_text(one.node, ask.tolerate)
        if how:
            closed.setdefault(one.node.name, how)
    return [
        f"{name} {why}"
        for name, why in closed.items()
        if name in nodes and could_host(without_others(nodes[name].node), ask)
    ]
