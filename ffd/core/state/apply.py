"""The one door: `State.apply(event)` is the only code that changes state after it was loaded.

Each event has one small handler here, which moves lifecycles (by their tables) and keeps the indexes exact. Called by
`core.step` and by replay. Never here: deciding anything; what happened is already decided.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, Final

import msgspec
from msgspec.structs import asdict, replace

from ffd.core import events as ev
from ffd.core.cluster import node_health
from ffd.core.cluster.node_health import NodeMark
from ffd.core.lifecycle import ITEM, TASK, WORKFLOW, advance
from ffd.core.model import REMOVED, TERMINAL, Approval, Attempt, AttemptId, Node, Origin, Result, Task, Workflow
from ffd.core.quota.tenant_tree import ONE_WORKFLOW, UNDECLARED
from ffd.core.resources import amounts_on
from ffd.core.spec import Task as TaskSpec
from ffd.core.state.indexes import Found
from ffd.core.state.persistence import PersistentState
from ffd.core.workflow.dag import Dag, dag_of
from ffd.core.workflow.live import WAITING, LiveTask, LiveWorkflow, end_suspension

_encode = msgspec.msgpack.Encoder().encode

Instant = Any  # an int, in milliseconds; compiled code passes on what has no such type instead of making it anew
ITEM_ENDED: Final = {state: f"ItemEnded.{state}" for state in TERMINAL}  # triggers of the lifecycles
TASK_ENDED: Final = {state: f"TaskEnded.{state}" for state in TERMINAL}
NO_OUTPUTS: Final[dict[str, Any]] = {}  # of all attempts that gave none yet: outputs are never changed in place
NO_EXITS: Final[dict[int, int]] = {}  # of all attempts but gangs, which alone keep them


class State(PersistentState):
    """Memory with its door."""

    # --------------------------------------------------------------------------------------------------- the door

    def apply(self, event: ev.AnyEvent, at_ms: Instant) -> None:
        """Change state as `event` says. Raises IllegalTransition when the lifecycle forbids it (our bug)."""
        _APPLY[type(event)](self, event, at_ms)

    def _spec_added(self, e: ev.SpecAdded, at_ms: Instant) -> None:
        draft = self.draft
        self.dags[e.digest] = Dag(e.spec) if draft is None else draft.dag
        self.dag_users.setdefault(e.digest, 0)
        if self.keeps_rows:
            self._dirty_specs[e.digest] = _encode(e.spec) if draft is None else draft.row

    def _key_remembered(self, e: ev.KeyRemembered, at_ms: Instant) -> None:
        slot = self.key_count % self.limits.idempotency_keys_count
        self._remember(self.key_count, e.scope, e.payload_digest, e.workflow)
        self._dirty_meta[f"key/{slot}"] = _encode((self.key_count - 1, e.scope, e.payload_digest, e.workflow))

    def _workflow_accepted(self, e: ev.WorkflowAccepted, at_ms: Instant) -> None:
        row = Workflow(
            e.workflow,
            e.name,
            e.number,
            e.project,
            e.spec,
            e.params,
            priority=e.priority,
            by=e.by,
            base_dir=e.base_dir,
            labels=e.labels,
            accepted_at_ms=at_ms,
            no_cache=e.no_cache,
            file_digests=e.file_digests,
        )
        self.next_workflow = max(self.next_workflow, e.workflow + 1)
        label = f"{e.project}/{e.name}"
        self.numbers[label] = e.number
        self._dirty_meta["next_workflow"] = _encode(self.next_workflow)
        self._dirty_meta[f"number/{label}"] = _encode(e.number)
        self._enter(row)
        self._touch(row.id)

    def _numbers_skipped(self, e: ev.NumbersSkipped, at_ms: Instant) -> None:
        self.next_workflow, self.first_number = e.next_workflow, e.first_number
        self._dirty_meta["next_workflow"] = _encode(self.next_workflow)
        if e.first_number:
            self._dirty_meta["first_number"] = _encode(e.first_number)

    def _touch(self, workflow: int) -> LiveWorkflow:
        live = self.workflows[workflow]
        self._dirty_workflows[workflow] = live
        return live

    def _move_workflow(self, workflow: int, trigger: str) -> LiveWorkflow:
        live = self._touch(workflow)
        live.row.state = advance(WORKFLOW, live.row.state, trigger, live.row.handle)
        return live

    def _workflow_started(self, e: ev.WorkflowStarted, at_ms: Instant) -> None:
        self._move_workflow(e.workflow, "WorkflowStarted").row.started_at_ms = at_ms

    def _workflow_suspended(self, e: ev.WorkflowSuspended, at_ms: Instant) -> None:
        row = self._move_workflow(e.workflow, "WorkflowSuspended").row
        if e.stops_clocks:
            row.suspensions = (*row.suspensions, at_ms)
        self.lanes.leave()  # others may be the head of their lane now

    def _workflow_resumed(self, e: ev.WorkflowResumed, at_ms: Instant) -> None:
        live = self._move_workflow(e.workflow, "WorkflowResumed")
        if e.restarts_clocks:
            live.row.suspensions = (live.row.started_at_ms,)
        end_suspension(live.row, at_ms)
        self._requeue(live)

    def _workflow_doomed(self, e: ev.WorkflowDoomed, at_ms: Instant) -> None:
        was = self.workflows[e.workflow].row.state
        live = self._move_workflow(e.workflow, f"WorkflowDoomed.{e.verdict}")
        live.row.verdict = e.verdict
        live.row.skip_finally = e.skip_finally
        live.row.cause = e.cause
        if live.dag.has_bounds:
            live.drop_backlogs(filter(live.is_doomed, live.dag.names))
        if live.row.state != was:
            end_suspension(live.row, at_ms)
            self._requeue(live)  # its finally tasks go on

    def _workflow_finalizing(self, e: ev.WorkflowFinalizing, at_ms: Instant) -> None:
        live = self._touch(e.workflow)
        live.row.finalizing = True
        live.row.cause = e.cause
        if e.state != "succeeded":
            live.row.verdict = e.state

    def _workflow_ended(self, e: ev.WorkflowEnded, at_ms: Instant) -> None:
        live = self._move_workflow(e.workflow, f"WorkflowEnded.{e.state}")
        live.row.ended_at_ms = at_ms
        live.row.cause = e.cause
        if self.keeps_rows:
            live.row.summary = live.summary()
        self.tenancy.discharge(live.tenant, ONE_WORKFLOW)

    def _workflow_forgotten(self, e: ev.WorkflowForgotten, at_ms: Instant) -> None:
        self.let_go(e.workflow)

    def _workflow_reopened(self, e: ev.WorkflowReopened, at_ms: Instant) -> None:
        live = self._move_workflow(e.workflow, "WorkflowReopened")
        self.tenancy.charge(live.tenant, ONE_WORKFLOW)
        row = live.row
        row.round, row.verdict, row.skip_finally, row.finalizing, row.suspensions = e.round, "", False, False, ()
        row.cause, row.summary, row.started_at_ms, row.ended_at_ms = None, None, at_ms, 0
        row.file_digests = e.file_digests
        since_round = row.round if e.notes_round else 0
        if e.mended:
            self._mend(live, e.mended, e.params, since_round)
        for name in e.waiting:
            self._start_over(live, name, since_round, forgets=e.forgets)
        for name in e.asks:
            self._wait_again(live, name)
        for name in dict.fromkeys((*(name for name, _ in e.items), *e.later)):
            self._reopen_task(live, name, at_ms)
        for name in e.later:
            self._run_rest_again(live, name)
        for lane in self.lanes.lanes.values():
            if lane.project == live.row.project or not self.is_fair:
                self.lanes.discard(e.workflow, lane)  # entries of an earlier round would come to life again
        self._count_needs(live)
        ready: dict[str, list[int]] = {}
        for name, number in e.items:
            task = live.tasks[name]
            self._count_ended(task, task.items[number].state, -1)
            self._reopen_item(live, task, AttemptId(row.id, name, number, 0), at_ms)
            ready.setdefault(name, []).append(number)
        for name, numbers in ready.items():
            self._queue(live, name, numbers)

    def _mend(self, live: LiveWorkflow, mended: bytes, params: dict[str, Any], since_round: int) -> None:
        """It goes by another document from now on. Tasks of the same name stay as they are until they start over; the
        attempts of one that is gone are counted, in case it comes back."""
        row, dag, old = live.row, dag_of(mended), live.tasks
        gone = dict(row.gone)
        for name, task in old.items():
            if name not in dag.vertices:
                gone[name] = task.used_count
        tasks: dict[str, LiveTask] = {}
        for name, vertex in dag.vertices.items():
            if name in old:
                tasks[name] = old[name]
                tasks[name].vertex = vertex
                continue
            used = gone.pop(name, None)
            new = WAITING if used is None else Task(attempts_before=used, forgotten_count=used, since_round=since_round)
            tasks[name] = LiveTask(new, vertex, len(vertex.spec.needs))
            self._dirty_tasks[(row.id, name)] = new
        self.item_count += sum(max(1, len(task.items)) for task in tasks.values())
        self.item_count -= sum(max(1, len(task.items)) for task in old.values())
        row.mended, row.params, row.gone = mended, params, gone
        live.dag, live.tasks, live.tails = dag, tasks, []
        self._found_other()

    def _start_over(self, live: LiveWorkflow, name: str, since_round: int, *, forgets: bool) -> None:
        """The task waits again. Its attempts go on counting: the name of an attempt is never used twice (S4)."""
        old = live.tasks[name]
        advance(TASK, old.row.state, "WorkflowReopened.waiting", f"{live.row.handle}/{name}")
        used = old.used_count
        forgotten_count = used if forgets else old.row.forgotten_count
        task = LiveTask(
            Task(attempts_before=used, forgotten_count=forgotten_count, since_round=since_round), old.vertex
        )
        self._dirty_tasks[(live.row.id, name)] = task.row
        self.item_count -= max(1, len(old.items)) - 1
        live.tasks[name] = task
        self._found_other()

    def _wait_again(self, live: LiveWorkflow, name: str) -> None:
        """The task is to be approved before it goes on; what succeeded of it is kept."""
        row = live.tasks[name].row
        row.state = advance(TASK, row.state, "WorkflowReopened.waiting", f"{live.row.handle}/{name}")
        row.ended_at_ms, row.cause = 0, None
        self._dirty_tasks[(live.row.id, name)] = row

    def _run_rest_again(self, live: LiveWorkflow, name: str) -> None:
        """Whatever of this task had not succeeded, in portions."""
        task = live.tasks[name]
        task.row.again_round = live.row.round
        task.left, task.failed, task.cancelled = task.failed + task.cancelled, 0, 0
        self.put_off(live).again.append((name, 0))

    def _reopen_task(self, live: LiveWorkflow, name: str, at_ms: Instant) -> None:
        """The task goes on; what succeeded of it is kept."""
        task = live.tasks[name]
        row = task.row
        row.asked_at_ms, row.approval = -1, None
        row.state = advance(TASK, row.state, "WorkflowReopened.open", f"{live.row.handle}/{name}")
        row.opened_at_ms, row.ended_at_ms, row.cause = at_ms, 0, None
        self._dirty_tasks[(live.row.id, name)] = row

    def _reopen_item(self, live: LiveWorkflow, task: LiveTask, who: AttemptId, at_ms: Instant) -> None:
        """The item is ready again."""
        item = task.items[who.item]
        item.state = advance(ITEM, item.state, "WorkflowReopened", f"{live.row.handle}/{who.task}[{who.item}]")
        item.user_failures = item.infra_failures = 0
        item.since_at_ms = at_ms
        item.round = max(item.round, task.row.again_round)
        self._dirty_items[(who.workflow, who.task, who.item)] = item

    def _priority_changed(self, e: ev.PriorityChanged, at_ms: Instant) -> None:
        live = self._touch(e.workflow)
        live.row.priority = e.priority
        self.holders.gpu_stamp += 1  # what it holds may be others' now
        self.holders.has_priority(live)
        self._requeue(live)
        self.lanes.renew_for(live.tenant)

    # ------------------------------------------------------------------------------------------------------ tasks

    def _move_task(self, workflow: int, name: str, trigger: str) -> tuple[LiveWorkflow, LiveTask]:
        live = self.workflows[workflow]
        task = live.tasks[name]
        row = task.row
        if row is WAITING:
            row = task.row = Task()
        row.state = TASK.get((row.state, trigger)) or advance(TASK, row.state, trigger, f"{live.row.handle}/{name}")
        if self.keeps_rows:
            self._dirty_tasks[(workflow, name)] = row
        return live, task

    def _approval_asked(self, e: ev.ApprovalAsked, at_ms: Instant) -> None:
        _, task = self._move_task(e.workflow, e.task, "ApprovalAsked")
        row = task.row
        row.asked_at_ms, row.approval = at_ms, None

    def _task_approved(self, e: ev.TaskApproved, at_ms: Instant) -> None:
        row = self.workflows[e.workflow].tasks[e.task].row
        row.approval = Approval(e.by, at_ms, e.reason)
        self._dirty_tasks[(e.workflow, e.task)] = row

    def _task_opened(self, e: ev.TaskOpened, at_ms: Instant) -> None:
        count = e.item_count
        live, task = self._move_task(e.workflow, e.task, "TaskOpened")
        row = task.row
        if task.items:
            row.opened_at_ms = at_ms
            self._run_rest_again(live, e.task)
            return
        row.foreach, row.item_count, row.opened_at_ms = e.foreach, count, at_ms
        task.make_items(count)
        task.left = count
        self.item_count += max(1, count) - 1
        self._queue(live, e.task, range(count))

    def _task_ended(self, e: ev.TaskEnded, at_ms: Instant) -> None:
        live, task = self._move_task(e.workflow, e.task, TASK_ENDED[e.state])
        task.row.ended_at_ms, task.row.cause, task.row.blocked = at_ms, e.cause, e.blocked
        self._settle(live, task)
        if e.state == "failed" and e.cause and live.row.cause is None and not live.dag.is_excused(e.task):
            self._touch(e.workflow).row.cause = replace(e.cause, task=e.task)  # the first speaks for the workflow

    # -------------------------------------------------------------------------------------------- items, attempts

    def _move_item(self, attempt: AttemptId, trigger: str, at_ms: Instant) -> Found:
        found = self.find(attempt)
        assert found is not None, attempt.label()
        _, _, item = found
        item.state = ITEM.get((item.state, trigger)) or advance(ITEM, item.state, trigger, attempt.label())
        item.since_at_ms = at_ms
        if self.keeps_rows:
            self._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = item
        return found

    def _item_admitted(self, e: ev.ItemAdmitted, at_ms: Instant) -> None:
        attempt, places = e.attempt, e.places
        name = attempt.task
        live, task, item = self._move_item(attempt, "ItemAdmitted", at_ms)
        item.number, item.queued_at_ms, vertex = attempt.attempt, -1, task.vertex
        ask = self.ask_of(attempt, live) if self.moved else vertex.spec.resources
        models = self.models_of(places, ask)
        exited = {} if len(places) > 1 else NO_EXITS
        item.live = Attempt(places, at_ms, exited=exited, outputs=NO_OUTPUTS, restored=item.checkpoint, models=models)
        self.holders.add(attempt, live)
        self._insist(live, name, attempt.item)
        self.lanes.count(live.tenant, live.row.project if self.is_fair else "")
        self.space.take(places, ask)
        self.space.mix.observe(ask, len(places))
        held = amounts_on(ask, len(places), models) if self.moved else vertex.held(len(places), models)
        self.tenancy.charge(live.tenant, held)

    def _attempt_launching(self, e: ev.AttemptLaunching, at_ms: Instant) -> None:
        self._move_item(e.attempt, "AttemptLaunching", at_ms)
        self.holders.changed(e.attempt)  # from now on it can be stopped for others

    def _live_attempt(self, attempt: AttemptId) -> Attempt:
        found = self.current(attempt)
        assert found is not None, attempt.label()
        _, _, item, running = found
        self._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = item
        return running

    def _replica_started(self, e: ev.ReplicaStarted, at_ms: Instant) -> None:
        live = self._live_attempt(e.attempt)
        live.started = tuple(sorted((*live.started, e.rank)))

    def _replica_moved(self, e: ev.ReplicaMoved, at_ms: Instant) -> None:
        attempt, rank = self._live_attempt(e.attempt), e.rank
        live = self.workflows[e.attempt.workflow]
        vertex = live.tasks[e.attempt.task].vertex
        ask, count = vertex.spec.resources, len(attempt.places)
        models = self.models_after_move(attempt, rank, e.place, ask)
        self.space.give((attempt.places[rank],), ask)
        self.space.take((e.place,), ask)
        self.tenancy.discharge(live.tenant, vertex.held(count, attempt.models))
        self.tenancy.charge(live.tenant, vertex.held(count, models))
        attempt.places = (*attempt.places[:rank], e.place, *attempt.places[rank + 1 :])
        attempt.models = models
        self.holders.changed(e.attempt)

    def _attempt_running(self, e: ev.AttemptRunning, at_ms: Instant) -> None:
        _, _, item = self._move_item(e.attempt, "AttemptRunning", at_ms)
        assert item.live is not None
        item.live.running_at_ms = at_ms
        item.live.started = ()

    def _replica_ended(self, e: ev.ReplicaEnded, at_ms: Instant) -> None:
        live = self._live_attempt(e.attempt)
        assert live.exited is not NO_EXITS, e.attempt.label()
        live.exited[e.rank] = e.exit_code

    def _attempt_stopping(self, e: ev.AttemptStopping, at_ms: Instant) -> None:
        _, _, item = self._move_item(e.attempt, "AttemptStopping", at_ms)
        assert item.live is not None
        item.live.stop_cause = e.cause
        item.live.stop_grace_ms = e.grace_ms
        self.holders.stop(e.attempt)
        if any(e.attempt in found.counts_on for found in self.reservations.values() if not found.victims):
            self.lanes.is_dirty = True  # that gang may start earlier than was thought

    def _outputs_set(self, e: ev.OutputsSet, at_ms: Instant) -> None:
        live = self._live_attempt(e.attempt)
        live.outputs = {**live.outputs, **e.outputs}
        if live.warnings or e.warnings:  # a value that fits makes up for one that did not
            before = {name: said for name, said in (live.warnings or {}).items() if name not in e.outputs}
            live.warnings = {**before, **(e.warnings or {})}

    def _checkpoint_saved(self, e: ev.CheckpointSaved, at_ms: Instant) -> None:
        self._live_attempt(e.attempt).saved_at_ms = at_ms
        self.workflows[e.attempt.workflow].tasks[e.attempt.task].items[e.attempt.item].checkpoint = e.value

    def _attempt_ended(self, e: ev.AttemptEnded, at_ms: Instant) -> None:
        attempt_id = e.attempt
        live, task, item = self._move_item(attempt_id, "AttemptEnded", at_ms)
        name, attempt, vertex = attempt_id.task, item.live, task.vertex
        assert attempt is not None
        if e.outputs:
            attempt.outputs = {**attempt.outputs, **e.outputs}
        places = attempt.places
        self.holders.remove(attempt_id)
        self.space.give(places, vertex.spec.resources)
        self.tenancy.discharge(live.tenant, vertex.held(len(places), attempt.models))
        self._leave(live, name, attempt_id.item)
        is_success = e.outcome == "succeeded"
        if is_success and attempt.running_at_ms and (e.teaches or not vertex.spec.timeouts.run_ms):
            self._learn(live, vertex.spec, at_ms - attempt.running_at_ms)
        item.ran_ms = max(at_ms - attempt.running_at_ms, 1) if attempt.running_at_ms else 0  # 0 = it never ran
        item.cause = e.cause
        item.outputs = attempt.outputs if is_success else None
        item.warnings = e.warnings
        item.live = None

    def _learn(self, live: LiveWorkflow, task: TaskSpec, ran_ms: int) -> None:
        """How long it takes; all that waits for one like it, or waits itself and is like it, is to know."""
        found = self.forecast.observe(live.series, task, ran_ms)
        if found is None:
            return
        slot, learnt = found
        _sequence, name, sample_count, _mean = learnt
        if self.keeps_rows:
            self._dirty_meta[f"learnt/{slot}"] = _encode(learnt)
        if self.forecast.is_news(live.series, name.rpartition("/")[2]):
            self._sort_anew(live, task.name)
            self._forecast_anew(live, task.name, is_first=sample_count == 1)

    def _item_backed_off(self, e: ev.ItemBackedOff, at_ms: Instant) -> None:
        _, _, item = self._move_item(e.attempt, "ItemBackedOff", at_ms)
        item.retry_at_ms = e.retry_at_ms
        if e.infra:
            item.infra_failures += 1
        else:
            item.user_failures += 1

    def _item_ready(self, e: ev.ItemReady, at_ms: Instant) -> None:
        found = self.find(e.attempt)
        assert found is not None, e.attempt.label()
        live, task, item = found
        if task.is_due(item):
            self._reopen_item(live, task, e.attempt, at_ms)
        else:
            self._move_item(e.attempt, "ItemReady", at_ms)
            item.retry_at_ms = 0
        self._queue(live, e.attempt.task, (e.attempt.item,))

    def _item_queued(self, e: ev.ItemQueued, at_ms: Instant) -> None:
        attempt = e.attempt
        item = self.workflows[attempt.workflow].tasks[attempt.task].own_item(attempt.item)
        item.queued_at_ms = at_ms
        self._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = item

    def _item_ended(self, e: ev.ItemEnded, at_ms: Instant) -> None:
        attempt, state, cause = e.attempt, e.state, e.cause
        live, task, item = self._move_item(attempt, ITEM_ENDED[state], at_ms)
        item.cause, item.queued_at_ms = cause, -1
        if e.result is not None:
            item.origin, item.outputs, item.warnings = e.result.origin, e.result.outputs, e.result.warnings
        self._count_ended(task, state)
        self._leave(live, attempt.task, attempt.item)  # one that ended in the queue still has its place,
        self._insist(live, attempt.task, attempt.item)
        self.lanes.leave()  # and may have been the head of its lane
        if state == "failed" and cause and task.row.cause is None:
            task.row.cause = replace(cause, item=attempt.item, attempt=attempt.attempt)  # the first to fail
            self._dirty_tasks[(attempt.workflow, attempt.task)] = task.row

    def _inputs_read(self, e: ev.InputsRead, at_ms: Instant) -> None:
        self._live_attempt(e.attempt)
        self.workflows[e.attempt.workflow].tasks[e.attempt.task].items[e.attempt.item].has_inputs = True

    def _result_kept(self, e: ev.ResultKept, at_ms: Instant) -> None:
        found = self.find(e.attempt)
        assert found is not None, e.attempt.label()
        (live, task, item), attempt = found, e.attempt
        for key in e.dropped:
            self.results.drop(key)
            self._dirty_meta[f"result/{key}"] = REMOVED
        number = attempt.item if task.vertex.spec.is_fanout else -1
        origin = Origin(attempt.workflow, live.handle, attempt.task, number, attempt.attempt, at_ms)
        result = Result(origin, item.outputs or {}, item.warnings)
        self._dirty_meta[f"result/{e.key}"] = self.results.keep(e.key, result)

    def _nodes_changed(self, e: ev.NodesChanged, at_ms: Instant) -> None:
        before = {node.name: node for node in self.nodes}
        self._set_nodes(e.nodes)
        changed = [node for node in e.nodes if before.pop(node.name, None) != node or not self.has_node_rows]
        self.has_node_rows = True
        self._put_nodes(changed, before, 0)

    def _nodes_updated(self, e: ev.NodesUpdated, at_ms: Instant) -> None:
        self._update_nodes(e.nodes, e.removed)
        self._put_nodes(e.nodes, e.removed, self.updated_count + len(e.nodes) + len(e.removed))

    def _put_nodes(self, nodes: Sequence[Node], removed: Iterable[str], updated_count: int) -> None:
        """One row a node."""
        self.updated_count = updated_count
        self._dirty_meta["nodes"] = _encode(updated_count)
        self._dirty_meta.update((f"inventory/{node.name}", _encode(node)) for node in nodes)
        self._dirty_meta.update((f"inventory/{name}", REMOVED) for name in removed)

    # ------------------------------------------------------------------------------------------------------- health

    def _mark_node(self, node: str, mark: NodeMark) -> None:
        for name in self.health.set(node, mark):
            self._dirty_meta[f"node/{name}"] = _encode(self.health.mark(name))
        self._close_or_open(node)

    def _node_cordoned(self, e: ev.NodeCordoned, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.cordoned(self.health.mark(e.node), e.by, e.why, e.draining, at_ms))

    def _node_uncordoned(self, e: ev.NodeUncordoned, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.UNMARKED)

    def _node_failed(self, e: ev.NodeFailed, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.failed(self.health.mark(e.node), e.kind, at_ms))

    def _node_quarantined(self, e: ev.NodeQuarantined, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.quarantined(self.health.mark(e.node), e.until_at_ms))

    def _node_on_probation(self, e: ev.NodeOnProbation, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.on_probation(self.health.mark(e.node)))

    def _node_proven(self, e: ev.NodeProven, at_ms: Instant) -> None:
        self._mark_node(e.node, node_health.proven(self.health.mark(e.node)))

    # ----------------------------------------------------------------------------------------------------- tenants

    def _tenant_changed(self, e: ev.TenantChanged, at_ms: Instant) -> None:
        self._declare(e.tenant, weight_millis=e.weight_millis, enabled=e.enabled)

    def _tenant_moved(self, e: ev.TenantMoved, at_ms: Instant) -> None:
        self._declare(e.tenant, parent=e.parent)

    def _tenant_removed(self, e: ev.TenantRemoved, at_ms: Instant) -> None:
        self._declare(e.tenant, **asdict(UNDECLARED))
        self.tenancy.forget(e.tenant)
        self.lanes.rebuild()  # none may hang where nobody is any more
        self._dirty_meta[f"tenant/{e.tenant}"] = _encode(None)  # a store only ever puts rows

    def _quota_changed(self, e: ev.QuotaChanged, at_ms: Instant) -> None:
        quotas = dict(self.tenancy.tenant(e.tenant).row.quotas)
        if e.quota is None:
            quotas.pop(e.resource, None)
        else:
            quotas[e.resource] = e.quota
        self._declare(e.tenant, quotas=dict(sorted(quotas.items())))

    def _usage_noted(self, e: ev.UsageNoted, at_ms: Instant) -> None:
        self.tenancy.set_past(e.now_ms, e.past)
        self._dirty_meta["past"] = _encode((e.now_ms, e.past))

    def _declare(self, path: str, **changed: Any) -> None:
        """Whoever is blocked may not be any more: all lanes are looked at again."""
        closed = [name for name, node in self.tenancy.nodes.items() if not node.is_open]
        row = replace(self.tenancy.tenant(path).row, **changed)
        self.tenancy.declare({path: row})
        self._dirty_meta[f"tenant/{path}"] = _encode(row)
        if "parent" in changed:
            self.lanes.rebuild()
        opened = {name for name in closed if self.tenancy.nodes[name].is_open}  # only asked, never walked
        for live in self.workflows.values() if opened else ():
            if live.tenant.path in opened:
                self._requeue(live)  # entries were dropped while it was disabled
        self.lanes.renew()
        self.lanes.unblock()
        self.lanes.leave()


_APPLY: dict[type, Callable[[State, Any, int], None]] = {
    ev.SpecAdded: State._spec_added,
    ev.KeyRemembered: State._key_remembered,
    ev.WorkflowAccepted: State._workflow_accepted,
    ev.WorkflowStarted: State._workflow_started,
    ev.WorkflowSuspended: State._workflow_suspended,
    ev.WorkflowResumed: State._workflow_resumed,
    ev.WorkflowDoomed: State._workflow_doomed,
    ev.WorkflowFinalizing: State._workflow_finalizing,
    ev.WorkflowEnded: State._workflow_ended,
    ev.WorkflowForgotten: State._workflow_forgotten,
    ev.WorkflowReopened: State._workflow_reopened,
    ev.PriorityChanged: State._priority_changed,
    ev.ApprovalAsked: State._approval_asked,
    ev.TaskApproved: State._task_approved,
    ev.TaskOpened: State._task_opened,
    ev.TaskEnded: State._task_ended,
    ev.ItemAdmitted: State._item_admitted,
    ev.AttemptLaunching: State._attempt_launching,
    ev.ReplicaStarted: State._replica_started,
    ev.AttemptRunning: State._attempt_running,
    ev.ReplicaEnded: State._replica_ended,
    ev.AttemptStopping: State._attempt_stopping,
    ev.OutputsSet: State._outputs_set,
    ev.CheckpointSaved: State._checkpoint_saved,
    ev.AttemptEnded: State._attempt_ended,
    ev.ItemBackedOff: State._item_backed_off,
    ev.ItemReady: State._item_ready,
    ev.ItemQueued: State._item_queued,
    ev.ItemEnded: State._item_ended,
    ev.ResultKept: State._result_kept,
    ev.InputsRead: State._inputs_read,
    ev.NodesChanged: State._nodes_changed,
    ev.NodeCordoned: State._node_cordoned,
    ev.NodeUncordoned: State._node_uncordoned,
    ev.NodeFailed: State._node_failed,
    ev.NodeQuarantined: State._node_quarantined,
    ev.NodeOnProbation: State._node_on_probation,
    ev.NodeProven: State._node_proven,
    ev.TenantChanged: State._tenant_changed,
    ev.TenantMoved: State._tenant_moved,
    ev.TenantRemoved: State._tenant_removed,
    ev.QuotaChanged: State._quota_changed,
    ev.UsageNoted: State._usage_noted,
    ev.NumbersSkipped: State._numbers_skipped,
    ev.ReplicaMoved: State._replica_moved,
    ev.NodesUpdated: State._nodes_updated,
}
