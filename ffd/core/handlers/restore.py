"""Continue on a database that has lost its latest commits, without using any identity twice.

Files, pods and logs of the lost history still exist under their IDs, so every counter jumps past the values that it may
have reached. For example:

                  in the backup    lost       after the restore
    workflow ID   7                8 to 12    the current time in milliseconds
    run number    etl.7            etl.8      etl.1001
    attempt       1                2 and 3    1001, in the workflows of the backup only

Checkpoint directories stay: a lost attempt's checkpoint is as good as that of a killed one.

The daemon finds the loss and skips the commit numbers (`daemon.write_path.restores`).
"""

from ffd.core import events as ev
from ffd.core.handlers.run_times import late_exit_ms
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import Attempt, AttemptId, Cause
from ffd.core.reports import CommitsLost
from ffd.core.workflow.live import LiveWorkflow

BLOCK_COUNT = 1_000  # run numbers and attempt numbers continue after a multiple of this value
MARGIN_COUNT = 500  # covers the numbers used since the daemon last recorded them outside the database
MIN_WORKFLOW = 1_000_000_001  # the lowest workflow ID after a restore
RESTORED = Cause("preempted", "the database was restored from a backup", reason="restore")  # uses no retry


def commits_lost(context: StepContext, report: CommitsLost) -> None:
    """Recover from a restored backup: skip IDs that may have been used, and rerun attempts with unknown outcomes."""
    state = context.state
    if report.store_id and state.store_identity is None:
        # The restored database has no ID yet. The runtime needs one to mark the replicas that belong to it.
        context.emit(ev.StoreIdentified(report.store_id, first_workflow=state.next_workflow))

    active = list(state.active_attempts())
    _skip_used_numbers(context, report, [attempt_id.attempt for attempt_id, _, _ in active])
    _rerun_uncertain_attempts(context, active, known_to_runtime=set(report.held))


def _skip_used_numbers(context: StepContext, report: CommitsLost, active_attempt_numbers: list[int]) -> None:
    """Move the counters for workflow IDs, run numbers and attempt numbers past all values that may have been used.

    For each counter, take the highest value known inside the database (`state`) or outside it (`report`), and add a
    safety margin. Afterwards, run numbers start at `first_number`, and attempt numbers above `attempt_floor`.
    """
    state = context.state
    next_workflow = max(state.next_workflow, report.next_workflow)
    highest_run = max(report.run_number, state.first_number - 1, *state.numbers.values())
    highest_attempt = max(report.attempt_number, state.attempt_floor, *active_attempt_numbers, 0)
    context.emit(
        ev.NumbersSkipped(
            # The time in milliseconds grows faster than workflow IDs, so it also exceeds the IDs that left no trace.
            next_workflow=max(next_workflow + MARGIN_COUNT, MIN_WORKFLOW, context.now_ms),
            first_number=_next_block(highest_run) + 1,
            attempt_floor=_next_block(highest_attempt),
            survivors=None,  # All items keep their checkpoint directories.
            lost=report.description,
        )
    )


def _rerun_uncertain_attempts(
    context: StepContext, active: list[tuple[AttemptId, Attempt, LiveWorkflow]], known_to_runtime: set[AttemptId]
) -> None:
    """Make the `active` attempts run again if the lost commits may have contained their results.

    An attempt that the runtime no longer knows has an unknown outcome, so end it. An attempt with outputs may have
    changed them since the backup, so stop it, and likewise one that may have taken more values from a work queue.
    None of this uses up a retry. Skip attempts that are already stopping.
    """
    for attempt, running, live in active:
        if running.stop_cause is not None:
            continue
        if attempt not in known_to_runtime:
            ran_until_ms = late_exit_ms(context, context.state.unconfirmed.get(attempt, context.now_ms))
            context.emit(
                ev.AttemptEnded(attempt, "failed", RESTORED, {}, gpu_models=running.models, exited_at_ms=ran_until_ms)
            )
        elif running.outputs or live.tasks[attempt.task].row.work_queue is not None:
            context.emit(ev.AttemptStopping(attempt, RESTORED, context.stop_grace_ms(live.dag.tasks[attempt.task])))


def _next_block(highest: int) -> int:
    """Return the run or attempt number after which numbering can safely continue.

    `highest` is the highest number known to be used. Add `MARGIN_COUNT` for unrecorded numbers, and go up to the next
    multiple of `BLOCK_COUNT`. For example, 7 gives 1000, and 600 gives 2000.
    """
    return ((highest + MARGIN_COUNT) // BLOCK_COUNT + 1) * BLOCK_COUNT
