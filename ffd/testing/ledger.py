"""The ledger: holds a history against the invariants that speak of histories, one decision at a time.

It keeps what a store would (rows, by upsert) and folds the events into a second State of its own, so that after any
step rows, fold and the live State can be compared (S22). Used by the core's tests and by the simulation; each fault
begins with the name of its invariant. Never here: what must hold of one state (`core.invariants`).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import msgspec

from ffd.core import events as ev
from ffd.core.decision import Decision
from ffd.core.effects import Launch, Stop
from ffd.core.limits import Limits
from ffd.core.model import INFRASTRUCTURE_CAUSES, REQUEUED_CAUSES, AttemptId, Rows
from ffd.core.resources import amounts_on
from ffd.core.spec import Need, Spec, Task
from ffd.core.state.apply import State

Item = tuple[int, str, int]


@dataclass
class _AttemptCounts:
    """Attempt counts for one item in one retry round."""

    admitted: int = 0
    failed: int = 0
    lost: int = 0  # infrastructure failures
    requeued: int = 0


class Ledger:
    """Of one database: `record` each decision that was made durable, in order. `rows` is what the store holds now,
    `live` which workflows recovery would load."""

    def __init__(self, limits: Limits | None = None) -> None:
        self.limits = limits or Limits()
        self.rows = Rows()
        self.live: dict[int, bool] = {}
        self.fold = State(self.limits)
        self._ended: dict[int, Rows] = {}  # workflows that left the fold, as they left it
        self._specs: dict[str, Spec] = {}
        self._digest_of: dict[int, str] = {}
        self._mended: dict[int, Spec] = {}  # of workflows that go by a document of their own
        self._verdict: dict[int, str] = {}  # of workflows that are doomed
        self._round: dict[int, int] = {}
        self._last: dict[Item, int] = {}  # the last attempt that was admitted
        self._tries: dict[tuple[Item, int], _AttemptCounts] = {}  # by item and retry round
        self._settled: dict[tuple[int, str], str] = {}  # tasks that ended, and how
        self._judged: dict[tuple[int, str, int], str] = {}  # task and round -> how it left `waiting`
        self._launched: dict[AttemptId, Launch] = {}
        self._approved: dict[tuple[int, str], bool] = {}  # tasks that were to be approved, and were
        self._results: dict[AttemptId, Any] = {}  # that others may have: project, outputs

    # ----------------------------------------------------------------------------------------------------- recording

    def record(self, decision: Decision, now_ms: int) -> list[str]:
        """Take one durable decision in; returns what it broke."""
        faults: list[str] = []
        for event in decision.events:
            check = _CHECKS.get(type(event))
            if check is not None:
                faults.extend(check(self, event))
            self._fold(event, now_ms)
        faults.extend(self._orders(decision))
        self._store(decision)
        return faults

    def _fold(self, event: ev.AnyEvent, now_ms: int) -> None:
        if isinstance(event, ev.WorkflowReopened):
            self.fold.adopt(self._ended.pop(event.workflow))
        elif isinstance(event, ev.WorkflowForgotten):
            self._ended[event.workflow] = self.fold.rows_of(event.workflow)
        self.fold.apply(event, now_ms)
        self.fold.take_rows()

    def _store(self, decision: Decision) -> None:
        rows = decision.rows
        self.rows.workflows.update(rows.workflows)
        self.rows.tasks.update(rows.tasks)
        self.rows.items.update(rows.items)
        self.rows.specs.update(rows.specs)
        self.rows.meta.update(rows.meta)
        self.live.update((listing.workflow, listing.live) for listing in decision.listings)

    # --------------------------------------------------------------------------------------------------- what is held

    def rows_of(self, workflow: int) -> Rows:
        """All stored rows of one workflow, as Store.read_workflow gives them."""
        found = Rows(
            workflows={key: blob for key, blob in self.rows.workflows.items() if key == workflow},
            tasks={key: blob for key, blob in self.rows.tasks.items() if key[0] == workflow},
            items={key: blob for key, blob in self.rows.items.items() if key[0] == workflow},
        )
        digest = self._digest_of.get(workflow, "")
        found.specs = {key: blob for key, blob in self.rows.specs.items() if key == digest}
        return found

    def loadable(self) -> Rows:
        """What recovery loads: rows of live workflows, and all meta."""
        found = Rows(meta=dict(self.rows.meta))
        for workflow, is_live in self.live.items():
            if is_live:
                one = self.rows_of(workflow)
                found.workflows |= one.workflows
                found.tasks |= one.tasks
                found.items |= one.items
                found.specs |= one.specs
        return found

    def compare(self, state: State) -> list[str]:
        """S22: what is stored, what the events fold to, and what is in memory are the same."""
        faults = []
        stored = State.load(self.loadable(), self.limits)
        for what, other in (("the stored rows", stored), ("the events", self.fold)):
            if sorted(other.workflows) != sorted(state.workflows):
                faults.append(f"S22 {what} hold workflows {sorted(other.workflows)}, memory {sorted(state.workflows)}")
                continue
            faults += [
                f"S22 {what} of workflow {workflow} differ from memory"
                for workflow in state.workflows
                if other.rows_of(workflow) != state.rows_of(workflow)
            ]
            for name in ("nodes", "next_workflow", "numbers", "keys", "key_count", "item_count", "reserved_count"):
                if getattr(other, name) != getattr(state, name):
                    faults.append(f"S22 {what} give {name} {getattr(other, name)}, memory has {getattr(state, name)}")
            if list(other.results) != list(state.results) or other.results.size_bytes != state.results.size_bytes:
                faults.append(f"S22 {what} give {len(other.results)} known results, memory has {len(state.results)}")
            if other.health.marks != state.health.marks or other.space.closed != state.space.closed:
                faults.append(f"S22 {what} give marks {other.health.marks}, memory has {state.health.marks}")
            if other.tenancy.books() != state.tenancy.books():
                faults.append(f"S22 {what} give {other.tenancy.books()}, memory has {state.tenancy.books()}")
        return faults

    # ------------------------------------------------------------------------------------------------------- histories

    def _spec_added(self, e: ev.SpecAdded) -> Iterator[str]:
        self._specs[e.digest] = e.spec
        yield from ()

    def _accepted(self, e: ev.WorkflowAccepted) -> Iterator[str]:
        if e.workflow in self._digest_of:
            yield f"S10 workflow {e.workflow} was accepted twice"
        self._digest_of[e.workflow] = e.spec
        self._round[e.workflow] = 1

    def _doomed(self, e: ev.WorkflowDoomed) -> Iterator[str]:
        if self._verdict.get(e.workflow) == "cancelled" and e.verdict != "cancelled":
            yield f"S16 workflow {e.workflow} was cancelled and is now to be {e.verdict}"
        self._verdict[e.workflow] = "cancelled --now" if e.skip_finally else e.verdict

    def _workflow_ended(self, e: ev.WorkflowEnded) -> Iterator[str]:
        verdict = self._verdict.get(e.workflow, "")
        if verdict and not verdict.startswith(e.state):
            yield f"S10 workflow {e.workflow} was to be {verdict} and is {e.state}"
        failed = [name for name in self._failed(e.workflow) if not self._is_excused(e.workflow, name)]
        if not verdict and (e.state == "failed") != bool(failed):
            yield f"S10 workflow {e.workflow} is {e.state}, tasks that failed and may not: {failed}"
        if e.state == "failed" and (e.cause is None or not (e.cause.task or e.cause.kind == "workflow-timeout")):
            yield f"S10 workflow {e.workflow} failed and names no task: {e.cause}"

    def _failed(self, workflow: int) -> list[str]:
        return [name for (one, name), state in self._settled.items() if one == workflow and state == "failed"]

    def _is_excused(self, workflow: int, name: str) -> bool:
        tasks = self._tasks(workflow)
        if self._spec(workflow).rules > 1:
            return tasks[name].allow_failure
        return any(
            need.task == name and need.outcome in ("failed", "done") for task in tasks.values() for need in task.needs
        )

    def _is_met(self, workflow: int, need: Need) -> bool:
        state = self._settled.get((workflow, need.task), "")
        if need.outcome == "done":
            return bool(state)
        if need.outcome == "failed":
            return state == "failed"
        if state == "skipped" and need.outcome == "not-failed":
            return not any(self._has_failed(workflow, above.task) for above in self._tasks(workflow)[need.task].needs)
        return state == "succeeded" or (state == "failed" and self._tasks(workflow)[need.task].allow_failure)

    def _has_failed(self, workflow: int, name: str) -> bool:
        """Did it fail or was it cancelled, or was it skipped behind one that did?"""
        state = self._settled.get((workflow, name), "")
        if state == "skipped":
            return any(self._has_failed(workflow, need.task) for need in self._tasks(workflow)[name].needs)
        return state == "cancelled" or (state == "failed" and not self._tasks(workflow)[name].allow_failure)

    def _runs_after_failure(self, workflow: int, name: str) -> bool:
        """Does it run because another failed, or because of one that does?"""
        tasks = self._tasks(workflow)
        return any(
            (need.outcome in ("failed", "done") and self._settled.get((workflow, need.task)) == "failed")
            or self._runs_after_failure(workflow, need.task)
            for need in tasks[name].needs
        )

    def _may_start(self, workflow: int, name: str) -> bool:
        """S16: after a verdict only finally tasks, and what runs because of the failure."""
        verdict = self._verdict.get(workflow, "")
        if not verdict or (self._is_finally(workflow, name) and verdict != "cancelled --now"):
            return True
        return verdict == "failed" and self._spec(workflow).rules > 1 and self._runs_after_failure(workflow, name)

    def _reopened(self, e: ev.WorkflowReopened) -> Iterator[str]:
        self._round[e.workflow] += 1
        if e.round != self._round[e.workflow]:
            yield f"S10 workflow {e.workflow} is in round {self._round[e.workflow]}, the event says {e.round}"
        self._verdict.pop(e.workflow, None)
        if e.mended:
            self._mended[e.workflow] = msgspec.msgpack.decode(e.mended, type=Spec)
            for key in [key for key in self._settled if key[0] == e.workflow and key[1] not in self._tasks(e.workflow)]:
                del self._settled[key]
        again = dict.fromkeys((*e.waiting, *(name for name, _ in e.items), *e.later, *e.asks))
        for name, task in self._tasks(e.workflow).items():
            parents = [need.task for need in task.needs if need.task in again]
            before = self._settled.get((e.workflow, name), "")
            if before and parents and name not in again:
                yield f"S10 {name} of workflow {e.workflow} is kept and {parents} run again, which it needs"
            is_kept = before == "succeeded" and not self._is_finally(e.workflow, name) and not e.mended
            if name in again and not parents and is_kept:
                yield f"S10 {name} of workflow {e.workflow} succeeded and is run again"
        for name in again:
            self._settled.pop((e.workflow, name), "")
            self._approved.pop((e.workflow, name), None)
        for name in dict.fromkeys((*(name for name, _ in e.items), *e.later, *e.asks)):
            unsettled = [
                n.task for n in self._tasks(e.workflow)[name].needs if (e.workflow, n.task) not in self._settled
            ]
            if unsettled:
                yield f"S21 {name} of workflow {e.workflow} is open again before {unsettled}, which it needs"

    def _spec(self, workflow: int) -> Spec:
        return self._mended.get(workflow) or self._specs[self._digest_of[workflow]]

    def _tasks(self, workflow: int) -> dict[str, Task]:
        spec = self._spec(workflow)
        return {task.name: task for task in (*spec.tasks, *spec.finally_tasks)}

    def _is_finally(self, workflow: int, name: str) -> bool:
        return any(task.name == name for task in self._spec(workflow).finally_tasks)

    def _asked(self, e: ev.ApprovalAsked) -> Iterator[str]:
        if (e.workflow, e.task) in self._approved or not e.approvers:
            yield f"S28 the approval of {e.task} of workflow {e.workflow} is asked again, or of nobody"
        self._approved[e.workflow, e.task] = False

    def _task_approved(self, e: ev.TaskApproved) -> Iterator[str]:
        if self._approved.get((e.workflow, e.task)) is not False:
            yield f"S28 {e.task} of workflow {e.workflow} was approved, and did not wait for it"
        self._approved[e.workflow, e.task] = True

    def _task_opened(self, e: ev.TaskOpened) -> Iterator[str]:
        yield from self._leave_waiting(e.workflow, e.task, "opened")
        if not self._may_start(e.workflow, e.task):
            yield f"S16 {e.task} of workflow {e.workflow} opened, which is to be {self._verdict[e.workflow]}"
        for need in self._tasks(e.workflow)[e.task].needs:
            if not self._is_met(e.workflow, need):
                state = self._settled.get((e.workflow, need.task), "not settled")
                yield f"S21 {e.task} of workflow {e.workflow} opened, its need {need} is {state}"
        if self._is_finally(e.workflow, e.task):
            names = [task.name for task in self._spec(e.workflow).tasks]
            left = [name for name in names if (e.workflow, name) not in self._settled]
            if left:
                yield f"S21 {e.task} of workflow {e.workflow} runs after everything else, and {left} are not settled"

    def _leave_waiting(self, workflow: int, name: str, how: str) -> Iterator[str]:
        """`when` is evaluated once a round: a task leaves `waiting` once."""
        key = (workflow, name, self._round[workflow])
        before = self._judged.setdefault(key, how)
        if before != how or (how == "opened" and (workflow, name) in self._settled):
            yield f"S21 {name} of workflow {workflow} left waiting twice: {before}, {how}"

    def _task_ended(self, e: ev.TaskEnded) -> Iterator[str]:
        if (e.workflow, e.task) in self._settled:
            yield f"S10 {e.task} of workflow {e.workflow} ended twice"
        self._settled[e.workflow, e.task] = e.state
        if e.state == "skipped":
            yield from self._leave_waiting(e.workflow, e.task, "skipped")
            needs = [need.task for need in self._tasks(e.workflow)[e.task].needs]
            if e.cause is None or (e.cause.kind == "need" and e.cause.task not in needs):
                yield f"S21 {e.task} of workflow {e.workflow} was skipped for {e.cause}"

    def _admitted(self, e: ev.ItemAdmitted) -> Iterator[str]:
        a = e.attempt
        closed = [place.node for place in e.places if self.fold.health.mark(place.node).is_closed]
        if closed:
            yield f"S17 {a.label()} was admitted to {closed}, closed to new work"
        item: Item = (a.workflow, a.task, a.item)
        if a.attempt <= self._last.get(item, 0):
            yield f"S4 {a.label()} was admitted, the last one was #{self._last[item]}"
        self._last[item] = a.attempt
        if self._tasks(a.workflow)[a.task].approve and not self._approved.get((a.workflow, a.task)):
            yield f"S28 {a.label()} was admitted, and nobody has approved it in this round"
        if not self._may_start(a.workflow, a.task):
            yield f"S16 {a.label()} was admitted, the workflow is to be {self._verdict[a.workflow]}"
        tries = self._tries.setdefault((item, self._round[a.workflow]), _AttemptCounts())
        tries.admitted += 1
        retries = self._tasks(a.workflow)[a.task].retry.max_count
        if tries.admitted > 1 + min(tries.failed, retries) + tries.lost + tries.requeued:
            yield f"S26 {a.label()} exceeds the attempts allowed in its retry round: {tries}"
        if tries.lost > self.limits.infrastructure_retries_count:
            yield f"S26 {a.label()} was lost to infrastructure {tries.lost} times"
        yield from self._allowed(e)

    def _allowed(self, e: ev.ItemAdmitted) -> Iterator[str]:
        """S17: nothing is admitted below a disabled tenant. S6: with it, no level is above its bound."""
        fold, label = self.fold, e.attempt.label()
        ask = self._tasks(e.attempt.workflow)[e.attempt.task].resources
        held = amounts_on(ask, len(e.places), fold.models_of(e.places, ask))
        for node in fold.workflows[e.attempt.workflow].tenant.chain():
            if not node.row.enabled:
                yield f"S17 {label} was admitted, and tenant {node.label} is disabled"
            for resource, amount in held.items():
                quota, used = node.row.quotas.get(resource), node.usage.get(resource, 0)
                if quota is not None and quota.bound is not None and used + amount > quota.bound:
                    yield f"S6 {label} has {amount} {resource} more, {node.label} had {used} of {quota.bound}"

    def _attempt_ended(self, e: ev.AttemptEnded) -> Iterator[str]:
        a = e.attempt
        if a.attempt != self._last.get((a.workflow, a.task, a.item), 0):
            yield f"S4 {a.label()} ended and is not the last one"
        if e.outcome == "failed":
            tries = self._tries[(a.workflow, a.task, a.item), self._round[a.workflow]]
            kind = e.cause.kind if e.cause is not None else ""
            if kind in REQUEUED_CAUSES:
                tries.requeued += 1
            elif kind in INFRASTRUCTURE_CAUSES:
                tries.lost += 1
            else:
                tries.failed += 1

    def _result_kept(self, e: ev.ResultKept) -> Iterator[str]:
        a = e.attempt
        found = self.fold.find(a)
        live, _, item = found or (None, None, None)
        if live is None or item is None or item.state != "succeeded" or item.number != a.attempt:
            yield f"S27 the result of {a.label()} is kept, which has not succeeded"
        elif live.is_finally(a.task):
            yield f"S27 the result of {a.label()} is kept, which runs after all others"
        else:
            self._results[a] = live.row.project, item.outputs

    def _item_ended(self, e: ev.ItemEnded) -> Iterator[str]:
        if e.result is None:
            return
        a, o = e.attempt, e.result.origin
        live = self.fold.workflows[a.workflow]
        made = self._results.get(AttemptId(o.workflow, o.task, max(o.item, 0), o.attempt))
        if made != (live.row.project, e.result.outputs):
            yield f"S27 {a.label()} of {live.row.project} has outputs {e.result.outputs}, its origin gave {made}"
        if live.row.no_cache or self._tasks(a.workflow)[a.task].cache is None:
            yield f"S27 {a.label()} has the result of {o.handle}, and was to run"
        if not self._may_start(a.workflow, a.task):
            yield f"S16 {a.label()} succeeded, the workflow is to be {self._verdict[a.workflow]}"

    def _orders(self, decision: Decision) -> Iterator[str]:
        """S4: an attempt is launched once; said again it says the same. S8: a gang is stopped whole."""
        for effect in decision.effects:
            if isinstance(effect, Launch) and not effect.report_only:
                if self._launched.setdefault(effect.attempt, effect) != effect:
                    yield f"S4 {effect.attempt.label()} was launched with two different orders"
            elif isinstance(effect, Stop):
                found = self.fold.current(effect.attempt)
                if found is None:
                    continue
                _, _, _, running = found
                if effect.ranks != len(running.places):
                    yield f"S8 {effect.attempt.label()} is stopped in part: {effect.ranks} of {len(running.places)}"


_CHECKS: dict[type, Callable[[Ledger, Any], Iterator[str]]] = {
    ev.SpecAdded: Ledger._spec_added,
    ev.WorkflowAccepted: Ledger._accepted,
    ev.WorkflowDoomed: Ledger._doomed,
    ev.WorkflowEnded: Ledger._workflow_ended,
    ev.WorkflowReopened: Ledger._reopened,
    ev.ApprovalAsked: Ledger._asked,
    ev.TaskApproved: Ledger._task_approved,
    ev.TaskOpened: Ledger._task_opened,
    ev.TaskEnded: Ledger._task_ended,
    ev.ItemAdmitted: Ledger._admitted,
    ev.AttemptEnded: Ledger._attempt_ended,
    ev.ItemEnded: Ledger._item_ended,
    ev.ResultKept: Ledger._result_kept,
}
