"""Bugs to plant into the core. Each is a mistake that somebody could make on a bad day."""

from __future__ import annotations

from planting import Bug


def golden(*names: str) -> str:
    """Transcripts by name."""
    return " ".join(f"tests/golden/test_semantics.py::test_story[{name}]" for name in names)


def core(module: str, *names: str) -> str:
    return " ".join(f"tests/core/test_{module}.py::{name}" for name in names) or f"tests/core/test_{module}.py"


BUGS = [
    Bug(
        "a report of any attempt counts", "KeyError", "core/state/indexes.py",
        "if found is None or found[2].number != attempt.attempt:\n            return None\n        live, task",
        "if found is None:\n            return None\n        live, task",
        golden("stale_reports"),
    ),
    Bug(
        "room is released when a stop is ordered", "S7", "core/state/apply.py",
        "        item.live.stop_cause = e.cause\n",
        "        item.live.stop_cause = e.cause\n"
        "        live = self.workflows[e.attempt.workflow]\n"
        "        self.space.give(item.live.places, live.dag.tasks[e.attempt.task].resources)\n",
        golden("rule_6_cancel"),
    ),
    Bug(
        "what infrastructure did uses up a try", "golden retry_infrastructure", "core/handlers/completion.py",
        "infra = cause.kind in INFRASTRUCTURE_CAUSES",
        "infra = False",
        golden("retry_infrastructure"),
    ),
    Bug(
        "skipped counts as success", "S21", "core/workflow/outcomes.py",
        '"success": frozenset({"succeeded", "allowed"})',
        '"success": frozenset({"succeeded", "allowed", "skipped"})',
        golden("rule_1_skip_cascade"),
    ),
    Bug(
        "a part of a gang is admitted", "S8", "core/scheduler/cycle.py",
        "return Proposal(_attempt(live, name, candidate), places, lane), None, False",
        "return Proposal(_attempt(live, name, candidate), places[:2], lane), None, False",
        golden("rule_5_gang"),
    ),
    Bug(
        "cancel leaves waiting tasks waiting", "S16", "core/handlers/completion.py",
        '            work.emit(ev.TaskEnded(row.id, name, "cancelled", cause))\n',
        "            continue\n",
        golden("rule_6_cancel"),
    ),
    Bug(
        "a retry does not ask for another approval", "S28", "core/handlers/control.py",
        "if tasks[name].approve)",
        "if False)",
        golden("rule_11_approve"),
    ),
    Bug(
        "a key does not look at what was asked", "test_a_key_for_another_payload_is_a_conflict", "core/handlers/preconditions.py",
        "if state.keys[scope][0] == command.payload_digest:",
        "if state.keys[scope]:",
        core("step", "test_a_key_for_another_payload_is_a_conflict"),
    ),
    Bug(
        "who runs after a failure excuses it", "S10", "core/workflow/dag.py",
        "return self.tasks[name].allow_failure",
        'return any("failed" in ends for _, ends in self.vertices[name].children)',
        golden("rule_2_unused_repair"),
    ),
    Bug(
        "a failure behind a skip is forgotten", "S21", "core/handlers/completion.py",
        "return vertex.hears_all and any(",
        "return False and any(",
        golden("rule_1_not_failed_behind"),
    ),
    Bug(
        "a task keeps what it made of one that runs again", "S10", "core/workflow/retry_plan.py",
        "    _add_all_behind(dag, again)\n    if main:",
        "    if main:",
        golden("rule_7_retry_behind"),
    ),
    Bug(
        "a need is not waited for when a round begins", "S21", "core/workflow/retry_plan.py",
        "found = () if is_behind or name in changed else",
        "found = () if name in changed else",
        golden("rule_7_retry_waits"),
    ),
    Bug(
        "items move without their lifecycle", "test_an_event_that_the_lifecycle_forbids", "core/state/apply.py",
        "ITEM.get((item.state, trigger)) or advance(ITEM, item.state, trigger, attempt.label())",
        'ITEM.get((item.state, trigger), "backoff")',
        core("state", "test_an_event_that_the_lifecycle_forbids_is_our_bug_and_says_what_was_tried"),
    ),
    Bug(
        "a place that ends in the queue is lost", "S7", "core/state/apply.py",
        "self._leave(live, attempt.task, attempt.item)  # one that ended in the queue still has its place,",
        "pass",
        golden("max_parallel_cancelled"),
    ),
    Bug(
        "attempts count from one in a new round", "S4", "core/state/apply.py",
        "Task(attempts_before=used, forgotten_count=forgotten_count, since_round=since_round), old.vertex",
        "Task(since_round=since_round), old.vertex",
        golden("rule_7_retry"),
    ),
    Bug(
        "a retry forgets what others changed in its step", "test_a_retry_keeps_the_changes", "core/state/persistence.py",
        "        live = self._enter(row, tasks)\n",
        "        live = self._enter(row, tasks)\n        self._dirty_workflows = {}\n",
        core("state", "test_a_retry_keeps_the_changes_that_others_made_in_its_step"),
    ),
    Bug(
        "an ended workflow leaves memory too early", "KeyError", "core/handlers/completion.py",
        "        work.emit(ev.WorkflowEnded(row.id, state, cause))\n",
        "        work.emit(ev.WorkflowEnded(row.id, state, cause))\n        work.emit(ev.WorkflowForgotten(row.id))\n",
        golden("max_parallel_cancelled"),
    ),
    Bug(
        "outputs of a failed attempt are kept", "S20", "core/state/apply.py",
        'item.outputs = attempt.outputs if is_success else None',
        "item.outputs = attempt.outputs",
        golden("rule_4_outputs"),
    ),
    Bug(
        "--now does not reach finally tasks", "S16", "core/workflow/live.py",
        "return self.row.skip_finally or not self.is_finally(task)",
        "return not self.is_finally(task)",
        golden("rule_6_cancel_now"),
    ),
    Bug(
        "a stopped attempt is tried again after a cancel", "S16", "core/handlers/completion.py",
        "    if live.is_doomed(attempt.task):\n        work.emit(ev.ItemEnded(attempt, *_doomed_end",
        "    if False:\n        work.emit(ev.ItemEnded(attempt, *_doomed_end",
        golden("node_drain_cancelled"),
    ),
    Bug(
        "a priority change leaves the old entries", "test_a_priority_that_moves_to_and_fro", "core/state/indexes.py",
        "            self.lanes.discard(live.row.id, lane)\n",
        "            pass\n",
        core("state", "test_a_priority_that_moves_to_and_fro_leaves_one_entry"),
    ),
    Bug(
        "a gang goes on without the replica that failed", "S8", "core/handlers/report_handlers.py",
        "    if cause is not None:\n        work.emit(ev.AttemptStopping(attempt_id, cause, work.stop_grace_ms(spec)))",
        "    if cause is not None:\n        return",
        golden("rule_5_gang"),
    ),
    Bug(
        "tasks are stopped in the order of a set", "test_the_same_inputs_give_the_same_bytes", "core/handlers/completion.py",
        "    row, names, left = live.row, live.dag.names,",
        "    row, names, left = live.row, list(set(live.dag.names)),",
        core("plan", "test_the_same_inputs_give_the_same_bytes_whatever_the_hash_seed"),
    ),
    Bug(
        "what is reserved is not counted when loading", "S22", "core/state/persistence.py",
        "        state._find_reserved()\n",
        "",
        golden("restart"),
    ),
    Bug(
        "what runs is launched again after a restart", "test_recovery_asks_after_what_runs", "core/handlers/launch.py",
        '    if item.state == "launching":\n        _launch_again(work, attempt, item, task)',
        '    if item.state in ("launching", "running"):\n        _launch_again(work, attempt, item, task)',
        core("step", "test_recovery_asks_after_what_runs"),
    ),
    Bug(
        "what lives without an attempt is left alone", "test_recovery_stops_what_lives", "core/handlers/launch.py",
        "        if not work.state.is_live(attempt):\n",
        "        if work.state.find(attempt) is None:\n",
        core("step", "test_recovery_stops_what_lives_without_a_committed_attempt"),
    ),
    Bug(
        "a resumed workflow is not queued again", "L2", "core/state/apply.py",
        "        end_suspension(live.row, at_ms)\n        self._requeue(live)\n",
        "        end_suspension(live.row, at_ms)\n",
        golden("rule_8_suspended"),
    ),
    Bug(
        "a new inventory forgets what is reserved", "S7", "core/state/indexes.py",
        "        for attempt_id, attempt, live in self.reserved() if fresh else ():\n",
        "        for attempt_id, attempt, live in ():\n",
        core("state", "test_a_node_that_changed_keeps_what_is_reserved_on_it"),
    ),
    Bug(
        "an item that is ready again is not queued", "L2", "core/state/apply.py",
        "        self._queue(live, e.attempt.task, (e.attempt.item,))\n",
        "",
        golden("retry_backoff"),
    ),
    Bug(
        "the next attempt gets no checkpoint", "golden checkpoint", "core/handlers/launch.py",
        "restored=running.restored,",
        "restored=None,",
        golden("checkpoint"),
    ),
    Bug(
        "the first matrix key is the fastest", "golden fanout_order", "core/workflow/fanout.py",
        "for key in reversed(task.matrix):",
        "for key in task.matrix:",
        golden("fanout_order"),
    ),
    Bug(
        "a rank that started and ended counts twice", "test_a_rank_that_started_and_ended", "core/handlers/report_handlers.py",
        "len(_seen(live) | {report.rank}) < len(live.places):",
        "len(live.started) + len(live.exited) + 1 < len(live.places):",
        core("step", "test_a_rank_that_started_and_ended_is_counted_once"),
    ),
    Bug(
        "rows of an item are not stored when its outputs change", "S22", "core/state/apply.py",
        "self._dirty_items[(attempt.workflow, attempt.task, attempt.item)] = found[2]\n        return",
        "return",
        core("machine", "test_core_under_random_histories"),
    ),
    Bug(
        "a closed node takes work", "S7", "core/cluster/capacity.py",
        "                space.is_closed = name in self.closed\n",
        "                space.is_closed = False\n",
        golden("node_cordon"),
    ),
    Bug(
        "the finder does not know which nodes are closed", "test_a_closed_node_takes_no_work", "core/scheduler/fit_index.py",
        "        room[self.closed[at]] = 0\n",
        "",
        core("health"),
    ),
    Bug(
        "a quarantine never ends", "golden node_quarantine_again", "core/handlers/nodes.py",
        "    work.effect(effects.SetTimer(quarantine_timer(event.node), event.until_at_ms))\n",
        "    pass\n",
        golden("node_quarantine_again"),
    ),
    Bug(
        "a drain uses up a try", "golden node_drain", "core/handlers/completion.py",
        "    elif cause.kind in REQUEUED_CAUSES:\n",
        "    elif False:\n",
        golden("node_drain"),
    ),
    Bug(
        "marks of nodes are lost at a restart", "S22", "core/state/persistence.py",
        'elif kind == "node":',
        'elif kind == "no such":',
        core("health"),
    ),
    Bug(
        "quota is not looked at when a gang is planned and verified", "S6", "core/quota/admission.py",
        "    if not tenant.has_quota:\n        return None\n    for resource, ask in asked.items():",
        "    if tenant.has_quota:\n        return None\n    for resource, ask in asked.items():",
        core("tenants", "test_a_quota_is_held_at_each_level_and_freed_by_the_end_of_work"),
    ),
    Bug(
        "only the project's own quota counts", "S6", "core/quota/admission.py",
        "    for node in tenant.chain():\n        used, quota =",
        "    for node in (tenant,):\n        used, quota =",
        core("tenants", "test_a_quota_is_held_at_each_level_and_freed_by_the_end_of_work"),
    ),
    Bug(
        "a borrower takes what others do not lend", "test_a_cohort_lends", "core/quota/admission.py",
        "bound, kept = quota.bound, reserve if borrows else 0",
        "bound, kept = quota.bound, 0",
        core("tenancy", "test_a_cohort_lends_what_lies_idle_and_keeps_what_is_not_lent"),
    ),
    Bug(
        "a tenant is disabled for its own projects only", "S17", "core/quota/tenant_tree.py",
        "node.is_open = node.row.enabled and (above is None or above.is_open)",
        "node.is_open = node.row.enabled",
        core("tenants", "test_a_disabled_tenant_admits_and_submits_nothing_and_what_runs_goes_on"),
    ),
    Bug(
        "what a moved tenant holds stays with its old parent", "S7", "core/quota/tenant_tree.py",
        "            shift(above.usage, node.usage, -1)\n",
        "            pass\n",
        core("tenants", "test_a_moved_tenant_takes_what_it_holds_along_and_keeps_its_name"),
    ),
    Bug(
        "a lowered quota forgets what was there before", "S6", "core/quota/tenant_tree.py",
        "if quota.bound is not None and node.usage.get(resource, 0) > quota.bound",
        "if quota.bound is None",
        core("tenants", "test_lowering_stops_nothing_and_admits_nothing_until_usage_fell_below"),
    ),
    Bug(
        "an ended workflow still counts for its tenant", "S7", "core/state/apply.py",
        "        self.tenancy.discharge(live.tenant, ONE_WORKFLOW)\n",
        "",
        core("tenants", "test_live_workflows_are_counted_from_submit_to_end"),
    ),
    Bug(
        "quotas are not stored", "S22", "core/state/apply.py",
        '        self._dirty_meta[f"tenant/{path}"] = _encode(row)\n',
        "",
        core("tenants", "test_a_restart_keeps_rules_and_counts"),
    ),
    Bug(
        "one replica of a gang is told to stop", "S8", "core/handlers/launch.py",
        "effects.Stop(event.attempt, len(running.places), event.grace_ms,",
        "effects.Stop(event.attempt, 1, event.grace_ms,",
        golden("rule_5_gang"),
    ),
    Bug(
        "an attempt that ended keeps its reservation", "S9", "core/state/apply.py",
        "        item.live = None\n",
        "",
        golden("rule_5_gang"),
    ),
    Bug(
        "weights are not looked at", "S24", "core/quota/fair_share.py",
        "    return _dominant(tenancy, _counted(tenancy, tenant))[1] * 1_000 // tenant.row.weight_millis\n",
        "    return _dominant(tenancy, _counted(tenancy, tenant))[1]\n",
        core("fairness", "test_each_admission_goes_to_the_lowest_normalised_share"),
    ),
    Bug(
        "whose turn it is takes the room made for another", "test_room_that_is_made_is", "core/scheduler/cycle.py",
        "        while self._promised:\n",
        "        while False:\n",
        core("preempt", "test_room_that_is_made_is_for_the_next_when_the_first_found_another"),
    ),
    Bug(
        "the quota of victims is anybody's", "test_quota_that_comes_back_in_parts", "core/scheduler/cycle.py",
        "                if block is None and places is not None:\n                    return Proposal(",
        "                if places is not None:\n                    return Proposal(",
        core("preempt", "test_quota_that_comes_back_in_parts_is_kept_together"),
    ),
    Bug(
        "promises are kept one by one", "test_two_promises_on_one_node", "core/scheduler/backfill.py",
        "    if len(promises) > 1:\n",
        "    if False:\n",
        core("preempt", "test_two_promises_on_one_node_are_kept_together"),
    ),
    Bug(
        "quota of a promise to nobody is kept", "test_a_promise_to_nobody", "core/scheduler/cycle.py",
        "                    state.tenancy.touch(found.lane.project)  # its quota is not kept for it any more\n",
        "                    pass\n",
        core("preempt", "test_a_promise_to_nobody_keeps_nobody_waiting"),
    ),
    Bug(
        "who borrows after it is never stopped for it", "test_who_could_stop_nobody", "core/scheduler/cycle.py",
        "        if self._looks.in_vain.may_stop(live, lane.kind.shape.ask, len(proposal.places)):\n",
        "        if False:\n",
        core("preempt", "test_who_could_stop_nobody_is_looked_at_when_another_begins_to_borrow"),
    ),
    Bug(
        "who lacked room beside its quota waits for quota alone", "test_who_lacked_room", "core/scheduler/preemption_budget.py",
        "        if block is not None and self._is_real:\n",
        "        if False:\n",
        core("preempt", "test_who_lacked_room_beside_its_quota_is_looked_at_when_another_tenant_leaves_some"),
    ),
    Bug(
        "for whom the looks did not last is forgotten", "test_who_comes_after", "core/scheduler/preemption_budget.py",
        "        is_short = not self.left_count and",
        "        is_short = False and",
        core("preempt", "test_who_comes_after_those_that_used_up_the_looks_of_a_cycle_has_its_turn_in_the_next"),
    ),
    Bug(
        "a reservation of unknown start never binds", "L8", "core/scheduler/backfill.py",
        "    return state.lanes.admitted_count - reservation.made_at_count >= state.policy.overtakes_count\n",
        "    return False\n",
        core("fairness", "test_a_large_gang_is_admitted_though_small_work_never_ceases"),
    ),
    Bug(
        "a start that is over is searched anew on other nodes", "test_a_gang_keeps_its_nodes", "core/scheduler/cycle.py",
        "                later = postpone(state, shape, found, self._now_ms)\n",
        "                later = None\n",
        core("reserve", "test_a_gang_keeps_its_nodes_when_what_runs_there_takes_longer_than_expected"),
    ),
    Bug(
        "urgent work is stopped before the rest of its project", "test_less_urgent", "core/scheduler/preemption.py",
        "            most = max(most, lost)\n",
        "            most = lost\n",
        core("preempt", "test_less_urgent_work_of_a_project_is_stopped_first"),
    ),
    Bug(
        "a share that grew is not compared anew", "S24", "core/queue/groups.py",
        "            self.is_stale = True\n            self.parent.fresh.append(self)\n",
        "            self.is_stale = True\n",
        core("fairness", "test_each_admission_goes_to_the_lowest_normalised_share"),
    ),
    Bug(
        "a blocked lane is never looked at again", "test_who_waits_for_the_models", "core/scheduler/queue_order.py",
        "        state.lanes.offer_passed(state.space.version)\n",
        "        pass\n",
        core("fairness", "test_who_waits_for_the_models_of_its_quota_is_looked_at_when_they_are_free"),
    ),
    Bug(
        "a place that was found is used twice", "cannot be applied", "core/scheduler/cycle.py",
        "                self._beside.clear()\n                if not proposal.victims:\n",
        "                if not proposal.victims:\n",
        core("plan", "test_a_plan_can_be_applied"),
    ),
    Bug(
        "who comes behind others alike stops nobody", "golden schedule_preempt_priority", "core/scheduler/cycle.py",
        "                    return self._make_room_for_news()\n",
        "                    return None\n",
        golden("schedule_preempt_priority"),
    ),
    Bug(
        "an explanation names who holds what others may not see", "test_nobody_is_named", "core/scheduler/pending_item.py",
        "return self.projects is None or project in self.projects",
        "return True",
        core("why", "test_nobody_is_named_to_who_may_not_see_him"),
    ),
    Bug(
        "a what-if leaves its admissions behind", "test_an_explanation_leaves_no_trace", "core/state/dry_run.py",
        "            state.holders.remove(attempt)\n",
        "            pass\n",
        core("why", "test_an_explanation_leaves_no_trace"),
    ),
    Bug(
        "a suspension counts as waiting for room", "golden timeout_queue_suspended", "core/workflow/live.py",
        "            if resumed_ms > since_ms\n",
        "            if False\n",
        golden("timeout_queue_suspended"),
    ),
    Bug(
        "what can never run keeps its turn", "can never run here", "core/workflow/live.py",
        "        self.placed -= held\n",
        "",
        golden("max_parallel_never"),
    ),
    Bug(
        "what is learnt does not reach who waits", "go_ahead_once_it_is_known", "core/state/apply.py",
        "            self._sort_anew(live, task.name)\n",
        "",
        core("waiting", "test_items_that_wait_go_ahead_once_it_is_known_that_they_are_short"),
    ),
]  # fmt: skip
