"""The controller, which is the only component that changes workflow and cluster state.

In each step, the controller passes a batch of inputs (client commands and task status reports) to `ffd.core`. It
commits the resulting decision to the store, and only then executes effects such as task launches.

Two pipelined tasks implement group commit. Batches grow under load, while an idle daemon responds after one fsync:

    step_all:    inbox -> step -> Prepared
                                     │ (one slot)
    commit_all:                    commit -> effects, responses, views

While commit N is in flight, inputs accumulate in the inbox. Once there are enough of them, the controller processes
them and queues the result as commit N+1. The in-memory state can therefore be ahead of the store, so readers use
`commits` to wait for the store to catch up.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial

import anyio
import anyio.lowlevel
import msgspec

from ffd._daemon.clock import Alarm, Backoff, cpu_clock
from ffd._daemon.dependencies import Dependencies
from ffd._daemon.telemetry import Metrics
from ffd._daemon.write_path.commits import Commits
from ffd._daemon.write_path.inbox import Entry, Inbox, resolve_waiter
from ffd._daemon.write_path.poison import CommitRejected
from ffd._daemon.write_path.records import rows_of
from ffd.core._decision import Decision
from ffd.core._state.apply import State
from ffd.core._step import step
from ffd.core.commands import Retry
from ffd.errors import FfdError, Refusal, Unavailable
from ffd.plugins.ports import Batch

STEP_MS = 10.0  # target CPU time for the inputs of a step; with the scheduler's run, loop lag stays below 50 ms
_BACKLOG_STEPS = 4  # a step takes at least a quarter of the queued inputs ...
_BACKLOG_STEP_MS = 40.0  # ... unless they need more CPU time than this
GATHER_MS = 2.0  # while a commit is in flight, wait until the queued inputs amount to this much processing time
MIN_BATCH_SIZE = 8  # lower bound of the adaptive batch size, however slow the previous step was
MAX_INLINE_RETRY_TASKS = 1_000  # retrying a finished workflow with more tasks than this runs in a thread
RETRY_FIRST_MS = 50.0
RETRY_MAX_MS = 2_000.0
STALL_MS = 10_000.0  # a commit that takes longer than this is reported as a store outage
CLOSE_COMMIT_S = 10.0  # grace period for an in-flight commit when the leader term ends


def _is_large_retry(entry: Entry) -> bool:
    """Return whether `entry` is a command to retry a finished workflow with over `MAX_INLINE_RETRY_TASKS` tasks.

    Such a retry runs in a worker thread so that it does not block the event loop. A task with many items counts
    only once, because its items are processed gradually.
    """
    if type(entry.given) is not Retry:
        return False
    # The command carries the stored workflow. A large one has already been loaded into a `State`.
    loaded = entry.given.rows
    if not isinstance(loaded, State):
        return False
    return any(len(live.tasks) > MAX_INLINE_RETRY_TASKS for live in loaded.workflows.values())


class Prepared(msgspec.Struct, frozen=True):
    """The result of processing a batch of inputs, waiting to be committed to the store.

    Attributes:
        entries: The commands and reports that were processed.
        decision: The core's output, including the actions to execute (effects) and the responses to clients.
        batch: The data to write, or None if nothing changed. Even without a write, the effects and responses wait until
            earlier commits are durable, because they may depend on those commits.
        step_ms: How long the core took to process the inputs.
    """

    entries: list[Entry]
    decision: Decision
    batch: Batch | None
    step_ms: float


class BatchSizer:
    """An estimator of how many commands and reports the controller should process in one step.

    A step blocks the event loop, so its inputs should take about `STEP_MS` of CPU time. The scheduler's time does not
    count, because a smaller batch would not shorten it. A backlog raises the target, because larger batches need fewer
    scheduling cycles and commits. For example, at 0.1 ms per input:

        queued inputs    up to 400    1,000    1,600 or more
        batch size             100      250              400
    """

    def __init__(self, limit_count: int) -> None:
        self._limit_count = limit_count  # the configured maximum batch size
        # Moving averages per step. `_inputs_ms / _count` estimates the CPU time of one input.
        self._count = 1.0
        self._inputs_ms = 0.05  # a first guess, which measurements soon replace
        self._scheduler_ms = 0.0

    @property
    def max_inputs(self) -> int:
        """The batch size while there is no backlog."""
        return self._size_for(0)

    def _size_for(self, backlog_count: int) -> int:
        """Return the batch size while `backlog_count` inputs are queued."""
        wanted_count = max(self._inputs_in(STEP_MS), backlog_count // _BACKLOG_STEPS)
        allowed_count = min(wanted_count, self._inputs_in(_BACKLOG_STEP_MS), self._limit_count)
        return max(MIN_BATCH_SIZE, allowed_count)

    @property
    def min_inputs_while_busy(self) -> int:
        """The smallest batch of inputs that is worth processing while the store is still writing the previous batch."""
        worthwhile_ms = max(GATHER_MS, self._scheduler_ms)
        count = min(self.max_inputs, self._inputs_in(worthwhile_ms))
        return max(1, count)

    def _inputs_in(self, duration_ms: float) -> int:
        """Estimate how many inputs the core can process in `duration_ms`."""
        per_input_ms = max(self._inputs_ms / self._count, 1e-4)
        return int(duration_ms / per_input_ms)

    def took(self, count: int, duration_ms: float, scheduler_ms: float = 0.0) -> None:
        """Record that a step of `count` inputs took `duration_ms` of CPU time, including `scheduler_ms`."""
        weight = 0.3  # of this step in the moving averages
        inputs_ms = duration_ms - scheduler_ms
        self._count += (count - self._count) * weight
        self._inputs_ms += (inputs_ms - self._inputs_ms) * weight
        self._scheduler_ms += (scheduler_ms - self._scheduler_ms) * weight


class Controller:
    """The pipeline that passes commands and reports to the core and writes the core's decisions to the store.

    The `release` callback executes a decision, e.g. by launching tasks. It is called with each decision, in order, once
    the decision is durable. `on_silent_step` is called instead after a step with nothing to store, execute or answer.
    Such a step can still change state that is kept only in memory, such as the node pools.

    Attributes:
        degraded: The reason why commits are failing, or "" during normal operation.
        suspects: The inputs that the core is processing. If the core raises, one of them triggered a bug.
    """

    def __init__(
        self,
        parts: Dependencies,
        epoch: int,
        state: State,
        commits: Commits,
        inbox: Inbox,
        metrics: Metrics,
        release: Callable[[Decision, Batch | None], None],
        on_silent_step: Callable[[], None] = lambda: None,
    ) -> None:
        """Create the controller for the leader term `epoch`.

        `parts` has the daemon's store, clock and settings. `release` is called to execute each decision once it is
        durable. `on_silent_step` is called instead after a step with nothing to store, execute or answer.
        """
        self.state = state
        self.degraded = ""  # why commits are failing, if they are
        self.suspects: list[Entry] = []  # the inputs of the current step, which stay here if the core raises
        self._is_storage_full = False
        self._deps = parts
        self._epoch = epoch
        self._commits = commits
        self._inbox = inbox
        self._metrics = metrics
        self._release = release
        self._on_silent_step = on_silent_step
        self._batch_sizer = BatchSizer(parts.settings.limits.batch_count)
        self._cpu_ms = cpu_clock(parts.clock)
        self._backoff = Backoff(parts.entropy, RETRY_FIRST_MS, RETRY_MAX_MS)
        self._unacknowledged: list[Prepared] = []  # unacknowledged decisions: at most one in flight and one queued
        self._queued: Prepared | None = None  # the queued decision
        self._slot_filled = asyncio.Event()
        self._slot_freed = asyncio.Event()
        self._committing = anyio.CancelScope()
        self._stalls_at_ms: float | None = None  # when the commit in progress counts as stalled
        self._stall_alarm: Alarm | None = None  # one alarm serves many commits, because setting one is slow

    @property
    def outage(self) -> str:
        """The reason why the store is unavailable, or "". Full storage is not an outage, because reads still work."""
        if self._is_storage_full:
            return ""
        return self.degraded

    def close(self, reason: FfdError) -> None:
        """Fail all unanswered requests with `reason` when the leader term ends."""
        for prepared in self._unacknowledged:  # processed, but not yet committed
            for entry in prepared.entries:
                resolve_waiter(entry.waiter, reason)
        for entry in self.suspects:  # the batch on which the core raised an exception, if any
            resolve_waiter(entry.waiter, reason)
        self._commits.close(reason)
        if self._stall_alarm is not None:
            self._stall_alarm.cancel()

    def set_commit_deadline(self) -> None:
        """Allow the store write in progress at most `CLOSE_COMMIT_S` more seconds to finish.

        Call this when the daemon steps down as the leader, so that a slow store cannot block it.
        """
        self._committing.deadline = anyio.current_time() + CLOSE_COMMIT_S

    # ------------------------------------------------------------------------------------------------------ stepping

    async def step_all(self) -> None:
        """Pass batches of queued commands and reports to the core, and queue the results for `commit_all` to store.

        Runs until cancelled or until the core raises an exception.
        """
        while True:
            size = self._batch_sizer._size_for(len(self._inbox))
            entries = await self._inbox.take(size, self._batch_sizer.min_inputs_while_busy, self._is_store_idle)
            await self._deps.failpoints.reach("step.before")  # Tests can inject a fault here.
            if any(map(_is_large_retry, entries)):
                prepared = await self._commits.step_in_thread(partial(self.prepare, entries))
            else:
                prepared = self.prepare(entries)
            if prepared is not None:
                self._fill_slot(prepared)
                await self._inbox.wait_for_input()  # first, so that this task is not woken while it has nothing to do
                await self._wait_for_free_slot()
            else:
                self._on_silent_step()  # The step left nothing to store, execute or answer.
                await anyio.lowlevel.checkpoint()  # Let other asyncio tasks run.

    def _is_store_idle(self) -> bool:
        """Return whether no write to the store is in progress or queued.

        While the store is busy, the controller lets a few more inputs accumulate. Processing each input immediately
        would create extra commits that delay all later inputs.
        """
        return not self._unacknowledged

    async def hand_over(self, prepared: Prepared) -> None:
        """Queue the result of processing a batch for `commit_all` to store, and wait until `commit_all` picks it up.

        Waiting prevents uncommitted results from piling up when the store is slow.
        """
        self._fill_slot(prepared)
        await self._wait_for_free_slot()

    def _fill_slot(self, prepared: Prepared) -> None:
        """Queue the result of a step for `commit_all` to store. The previous result must have left the queue."""
        self._queued = prepared
        self._slot_filled.set()

    async def _wait_for_free_slot(self) -> None:
        while self._queued is not None:
            self._slot_freed.clear()
            await self._slot_freed.wait()

    def prepare(self, entries: list[Entry], first_number: int = 0) -> Prepared | None:
        """Apply a batch of commands and reports to the in-memory state, and return the result to write to the store.

        Returns None if there is nothing to store, execute or send to clients. The commit's number is at least
        `first_number`, which lets a new leader skip the numbers of lost commits.

        An exception indicates a bug in ffd. The in-memory state is then unusable, and `self.suspects` holds the batch
        so that the input that triggered the bug can be found.
        """
        clock = self._deps.clock
        started_ms = clock.monotonic_ms()
        now_ms = clock.wall_ms()
        self.suspects = entries
        # Only a step without postponed work or a large retry is used to estimate the batch size.
        is_typical = not self.state.deferred_work and not any(map(_is_large_retry, entries))

        inputs = [entry.given for entry in entries]
        started_cpu_ms = self._cpu_ms()
        scheduler_times_ms: list[float] = []  # the CPU clock before and after the scheduler's run
        decision = step(
            self.state,
            inputs,
            now_ms,
            _has_backlog=len(self._inbox) > 0,
            _may_schedule=self._deps.lifetime != "maintenance",  # A daemon started for maintenance starts no task.
            _on_scheduling=lambda: scheduler_times_ms.append(self._cpu_ms()),
        )
        # An input's attachment returns records, such as an audit entry, that belong in the same commit.
        records: dict[str, bytes] = {}
        for index, answer in decision.answers:
            if attachment := entries[index].attachment:
                records |= rows_of(attachment(answer))
        decision.rows.meta.update(records)
        self.suspects = []
        step_ms = clock.monotonic_ms() - started_ms

        if is_typical and not self.state.deferred_work:  # This step may itself have postponed work.
            step_cpu_ms = self._cpu_ms() - started_cpu_ms
            scheduler_cpu_ms = scheduler_times_ms[1] - scheduler_times_ms[0]
            self._batch_sizer.took(len(entries), step_cpu_ms, scheduler_cpu_ms)

        batch = None
        if decision.events or records:
            previous = self._commits.stepped
            number = max(previous + 1, first_number)
            self._commits.stepped = number
            batch = Batch(self._epoch, number, now_ms, decision.events, decision.rows, decision.listings)
            # If commit numbers were skipped, the store must be told which commit precedes this one.
            if number > previous + 1:
                batch = msgspec.structs.replace(batch, follows=previous)
        elif not decision.effects and not decision.answers:
            self._record_step(len(entries), step_ms)
            return None
        prepared = Prepared(entries, decision, batch, step_ms)
        self._unacknowledged.append(prepared)
        return prepared

    # ---------------------------------------------------------------------------------------------------- committing

    async def commit_all(self) -> None:
        """Write queued decisions to the store, in order, until cancelled.

        Raises Fenced if another daemon has become the leader, CommitRejected if the store cannot take a batch, or
        PluginError if the store has failed permanently.
        """
        with anyio.CancelScope() as self._committing:  # shielded during each write, so that it can finish
            await self._commit_queued()

    async def _commit_queued(self) -> None:
        """Store each queued decision, then start its effects and respond to its clients.

        Runs until cancelled, or raises `CommitRejected` if the store refuses a batch. Tests inject faults at the
        failpoints.
        """
        while True:
            prepared = await self._take_queued()
            commit_ms = 0.0
            if prepared.batch is not None:
                await self._deps.failpoints.reach("commit.before")
                try:
                    commit_ms = await self._commit(prepared.batch)
                except Refusal as refusal:
                    self._unacknowledged.remove(prepared)
                    raise CommitRejected(refusal, prepared.entries) from refusal
                await self._deps.failpoints.reach("commit.after")
            await self._deps.failpoints.reach("effects.before")
            self._finish(prepared)
            self._record_step(len(prepared.entries), prepared.step_ms)  # record metrics last to keep latency low
            if prepared.batch is not None:
                self._backoff.reset()
                self._record_commit(prepared.batch, commit_ms)
                if self.degraded:
                    self._resume_normal_operation(prepared.batch)

    async def _take_queued(self) -> Prepared:
        """Wait for a queued decision and return it, freeing the slot for the next one."""
        while self._queued is None:
            self._slot_filled.clear()
            await self._slot_filled.wait()
        prepared = self._queued
        self._queued = None
        self._slot_freed.set()
        return prepared

    async def _commit(self, batch: Batch) -> float:
        """Commit `batch`, retrying until it is durable, and return the duration of the last try in milliseconds.

        Retrying is safe because the store detects duplicates by commit number.
        """
        clock = self._deps.clock
        started_ms = clock.monotonic_ms()
        # A timer reports an outage if the commit hangs. A timer that is left from an earlier commit is reused.
        self._stalls_at_ms = started_ms + STALL_MS
        if not self._stall_alarm:
            self._stall_alarm = clock.call_at(self._stalls_at_ms, self._on_stall)
        try:
            while not await self._try_commit(batch):
                self._metrics.retries.labels("commit").inc()
                await clock.sleep_ms(self._backoff.next_ms())
                started_ms = clock.monotonic_ms()
        finally:
            self._stalls_at_ms = None
        return clock.monotonic_ms() - started_ms

    async def _try_commit(self, batch: Batch) -> bool:
        """Try once to commit `batch`. If the store is unavailable or full, record the reason and return False."""
        self._committing.shield = True  # Cancelling this task must not interrupt the write.
        try:
            await self._deps.store.commit(batch)
            return True
        except Unavailable as error:
            self._deps.log.warning("the store is unavailable; retrying", reason=error.message)
            self.degraded = f"cannot commit changes: {error.message}"
        except Refusal as error:
            if error.code != "storage_full":
                raise
            self._become_read_only(error)
        finally:
            self._committing.shield = False
        return False

    def _on_stall(self) -> None:
        """Report a store outage if the current commit has taken `STALL_MS`.

        This is the callback of the timer that `_commit` sets. The timer is not cancelled when a commit ends. If a later
        commit is in progress and still has time, set the timer again for that commit's deadline.
        """
        self._stall_alarm = None
        if self._stalls_at_ms is None:
            return
        if self._deps.clock.monotonic_ms() < self._stalls_at_ms - 1:  # an alarm can fire slightly early
            self._stall_alarm = self._deps.clock.call_at(self._stalls_at_ms, self._on_stall)
        elif not self.degraded:
            self.degraded = f"cannot commit changes: the store has not responded for {STALL_MS / 1000:g} s"
            self._deps.log.warning("the store has not confirmed a commit", waited_ms=STALL_MS)

    def _record_step(self, input_count: int, step_ms: float) -> None:
        self._metrics.step_s.observe(step_ms / 1000)
        self._metrics.inputs.inc(input_count)

    def _record_commit(self, batch: Batch, commit_ms: float) -> None:
        """Update the metrics after a successful commit."""
        self._metrics.commit_s.observe(commit_ms / 1000)
        self._metrics.commits.inc()
        self._metrics.events.inc(len(batch.events))

    def _resume_normal_operation(self, batch: Batch) -> None:
        """End a store outage or read-only mode, because `batch` has been committed."""
        if self._is_storage_full:
            message = "storage is no longer full"
        else:
            message = "the store is available again"
        self.degraded = ""
        self._is_storage_full = False
        self._inbox.refuse_commands(None)
        self._deps.log.info(message, commit=batch.number)

    def _become_read_only(self, error: Refusal) -> None:
        """Switch to read-only mode because the storage is full.

        Client commands are rejected. Task status reports wait in the input queue until commits succeed again.
        """
        self.degraded = f"storage full: the daemon is rejecting changes ({error.message})"
        if self._is_storage_full:
            return
        self._is_storage_full = True
        hint = "free disk space for the state directory; the daemon will resume automatically"
        self._inbox.refuse_commands(Refusal("the daemon's storage is full", code="storage_full", hint=hint))
        self._commits.mark_storage_full()
        self._deps.log.error("storage is full; retrying the commit", reason=error.message)

    def _finish(self, prepared: Prepared) -> None:
        """Start the actions that a committed decision requires, such as task launches, and then respond to clients.

        The actions go first because allocated GPUs stay idle until their tasks are launched.
        """
        self._unacknowledged.remove(prepared)
        # Execute the effects and publish the events.
        self._release(prepared.decision, prepared.batch)
        self._inbox.wake()  # wake the step loop after the launcher so that launches run before the next step
        for index, answer in prepared.decision.answers:
            resolve_waiter(prepared.entries[index].waiter, answer)
        if prepared.batch is not None:
            self._commits.mark_durable(prepared.batch.number)
