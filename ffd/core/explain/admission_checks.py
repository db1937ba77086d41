"""May a waiting item start, whatever room there is? Its workflow, `max_parallel`, its tenant and the quotas, in words
and numbers, by the functions that decide.

Called by `explain` and by the page of the queue. Never here: where it could go, or when.
"""

from __future__ import annotations

from collections.abc import Iterator

from ffd.core.pages import Check
from ffd.core.quota.admission import QuotaBlock, check_gang, closed_by, permanent_quota_block
from ffd.core.quota.tenant_tree import Tenancy, Tenant
from ffd.core.resources import MODEL_PREFIX, amount_text, amounts, in_units
from ffd.core.scheduler.pending_item import Subject
from ffd.core.text import some
from ffd.core.workflow.live import LiveWorkflow


def suspended(live: LiveWorkflow) -> Check:
    if live.row.state == "suspended":
        return Check(name="workflow", verdict="wait", detail="the workflow is suspended: `ffd resume` continues it")
    return Check(name="workflow", verdict="pass", detail=f"the workflow is {live.row.state}")


def parallel(it: Subject) -> Check:
    live, name = it.live, it.name
    own, whole = live.dag.tasks[name].max_parallel, live.dag.spec.max_parallel
    facts = {"active_count": live.tasks[name].active if own else len(live.placed), "bound_count": own or whole}
    if not own and not whole:
        return Check(name="max_parallel", verdict="pass", detail="no limit")
    if it.live.dag.vertices[name].order in live.hopeless:
        detail = "it takes no place: it can never run here"
        return Check(name="max_parallel", verdict="pass", detail=detail, facts=facts)
    if live.holds_place(name, it.number):
        words = ((f"{own} of the task", own), (f"{whole} of the workflow", whole))
        bound = " and ".join(text for text, is_set in words if is_set)
        return Check(name="max_parallel", verdict="pass", detail=f"at most {bound} at once", facts=facts)
    is_own = live.is_full(name)
    whose = f"{own} of the task" if is_own else f"{whole} of the workflow"
    detail = f"at most {whose} at once, and {_turns_text(live, name if is_own else '')}"
    return Check(name="max_parallel", verdict="wait", detail=detail, facts=facts)


def _turns_text(live: LiveWorkflow, task: str) -> str:
    """Who has its turn under a `max_parallel`: `a[0], a[3] run; b waits for room`. `task` "" = of all tasks."""
    names = live.dag.names
    turns = sorted(turn for turn in live.placed if not task or names[turn[0]] == task)
    found: dict[bool, list[str]] = {}
    for order, number in turns:
        one = live.tasks[names[order]]
        word = names[order] + (f"[{number}]" if one.vertex.spec.is_fanout else "")
        found.setdefault(one.items[number].state == "ready", []).append(word)
    verbs = {False: ("runs", "run"), True: ("waits for room", "wait for room")}
    return "; ".join(f"{some(found[key])} {verbs[key][len(found[key]) > 1]}" for key in verbs if key in found)


def enabled(tenant: Tenant) -> Check:
    closed = closed_by(tenant)
    if closed is not None:
        hint = f"`ffd tenant set {closed.label} --enable` continues its work"
        return Check(name="tenant", verdict="wait", detail=f"tenant {closed.label} is disabled: {hint}")
    return Check(name="tenant", verdict="pass", detail=f"tenant {tenant.label} may start work")


def quota(tenancy: Tenancy, it: Subject, size: int) -> tuple[Check, QuotaBlock | None]:
    """May its tenant hold so many replicas? And which level says no, when it may later."""
    tenant, ask = it.live.tenant, it.ask
    levels = list(_levels(tenant, it, size))
    facts = {"levels": levels} if levels else {}
    never = permanent_quota_block(tenancy, tenant, ask, size)
    if never is not None:
        return Check(name="quota", verdict="fail", detail=f"will never run here: {never.text()}", facts=facts), None
    block = check_gang(tenancy, tenant, ask, size)
    if block is not None:
        return Check(name="quota", verdict="wait", detail=_block_text(block, tenant), facts=facts), block
    told = [f"{row['tenant']} uses {row['used_text']} of {row['bound_text']}" for row in levels]
    words = some(told, most=4) or "no quota limits its tenant"
    return Check(name="quota", verdict="pass", detail=words, facts=facts), None


def _levels(tenant: Tenant, it: Subject, size: int) -> Iterator[dict[str, object]]:
    """What each level of its path holds of what is asked, where there is a quota of it."""
    asked = amounts(it.ask, size)
    for model in it.ask.gpu_types if it.ask.gpu_count else ():
        asked[f"{MODEL_PREFIX}{model}"] = asked["gpus"]
    for level in tenant.chain():
        for resource, ask in asked.items():
            quota = level.row.quotas.get(resource)
            if quota is None:
                continue
            used, bound = level.usage.get(resource, 0), quota.bound
            most = None if bound is None else in_units(resource, bound)
            numbers = {
                "used": used,
                "nominal": quota.nominal,
                "borrowed": level.borrowed(resource),
                "kept_for_members": level.reserve.get(resource, 0),
                "asked": ask,
            }
            yield {
                "tenant": level.label,
                "resource": resource,
                "bound": most,
                **{name: in_units(resource, amount) for name, amount in numbers.items()},
                "used_text": f"{amount_text(resource, used)} {resource}",
                "bound_text": amount_text(resource, quota.nominal)
                + ("" if bound == quota.nominal else f" (may borrow {_most(resource, quota.borrow_max)})"),
            }


def _most(resource: str, amount: int | None) -> str:
    return "more" if amount is None else f"{amount_text(resource, amount)} more"


def _block_text(block: QuotaBlock, tenant: Tenant) -> str:
    """Which level says no, whether that is its own bound or a pool that is full; what it borrowed, what it lent."""
    text = block.text()
    level = next(node for node in tenant.chain() if node.path == block.tenant)
    borrowed = (
        level.borrowed(block.resource)
        if level.row.quotas[block.resource].nominal < level.usage.get(block.resource, 0)
        else 0
    )
    if borrowed:
        text += f"; {amount_text(block.resource, borrowed)} of that are borrowed"
    if not block.is_pool:
        return f"{text}: its own limit"
    own = tenant.row.quotas.get(block.resource)
    lent = own is not None and tenant.usage.get(block.resource, 0) + block.ask <= own.nominal
    if own is not None and lent:
        used = amount_text(block.resource, tenant.usage.get(block.resource, 0))
        text += (
            f"; {tenant.label} itself uses {used} of its {amount_text(block.resource, own.nominal)}: the rest is lent"
        )
    return f"{text}: the pool of {block.tenant or '/'} is used up"
