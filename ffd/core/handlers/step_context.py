"""The context in which handlers collect the events, effects and responses of one step of the state machine.

`emit` applies an event to the state immediately, but only queues the event for its handlers. `core.step` runs those
handlers later, in order. The queue avoids deep recursion when one skipped task causes a long chain of skips.
"""

from ffd.core.commands import Answer
from ffd.core.effects import AnyEffect, Launch
from ffd.core.events import AnyEvent
from ffd.core.expr import Meter
from ffd.core.model import AttemptId, Reads
from ffd.core.spec import Task
from ffd.core.state.apply import State, TimestampMs
from ffd.core.workflow.live import LiveWorkflow
from ffd.errors import FfdError, Refusal


class StepContext:
    """The working data of one step of the state machine. All decisions in the step share the timestamp `now_ms`."""

    __slots__ = (
        "_at_ms",
        "answers",
        "budget",
        "contents",
        "done_count",
        "effects",
        "events",
        "exit_reads",
        "input_index",
        "meter",
        "now_ms",
        "orders",
        "preemptions",
        "previous_ms",
        "state",
    )

    def __init__(self, state: State, now_ms: int) -> None:
        self.state = state
        self.now_ms = now_ms
        self.previous_ms = state.now_ms  # the state's time before this step
        self._at_ms: TimestampMs = now_ms  # the same time, in the type that `State.apply` takes

        # The results of the step.
        self.events: list[AnyEvent] = []
        self.effects: list[AnyEffect] = []
        self.answers: list[tuple[int, Answer | FfdError | None]] = []  # (input index, response)

        # Working data, which is dropped after the step.
        self.done_count = 0  # number of events whose handlers have run
        self.orders: dict[AttemptId, Launch] = {}  # launch requests that are built but not yet emitted as effects
        self.exit_reads: dict[AttemptId, Reads] = {}  # what the cached attempts with an exit in this step have read
        self.contents: dict[tuple[int, str], dict[str, str]] = {}  # file contents shared by all items of a task
        # (preemptor's workflow, victim's workflow, victim), for `preemption_notices`
        self.preemptions: list[tuple[LiveWorkflow, LiveWorkflow, AttemptId]] = []
        self.input_index = -1  # index of the input being handled
        self.meter = Meter()  # tracks the cost of the expressions evaluated for that input
        self.budget = state.limits.portion_count  # remaining work budget, in tasks and items; the excess is deferred

    def emit(self, event: AnyEvent) -> None:
        """Apply an event to the state now, and queue it for its handlers and for the event log."""
        self.state.apply(event, self._at_ms)
        self.events.append(event)

    def effect(self, effect: AnyEffect) -> None:
        """Queue an action for the daemon to execute after it has committed this step."""
        self.effects.append(effect)

    def stop_grace_ms(self, task: Task) -> int:
        """Return the grace period of a stop other than a preemption.

        That is the program's time to exit, plus time to upload any artifacts that have `store_on_failure`.
        """
        upload_ms = self.state.policy.failure_upload_ms if task.stored_on_failure else 0
        return min(self.program_grace_ms(task) + upload_ms, self.state.policy.max_grace_ms)

    def program_grace_ms(self, task: Task) -> int:
        """Return how long the task's program may take to exit after SIGTERM before it is killed.

        A task with `checkpoint` settings has its own grace period. Other tasks use `limits.stop_grace_ms`. Both are
        capped at `max_grace_ms`, because other work cannot get a stopping task's resources until it exits.
        """
        grace_ms = task.checkpoint.grace_ms if task.checkpoint else self.state.limits.stop_grace_ms
        return min(grace_ms, self.state.policy.max_grace_ms)

    def answer(self, answer: Answer | FfdError | None) -> None:
        """Record the response to the current command or report. The daemon sends it after committing the changes."""
        self.answers.append((self.input_index, answer))

    def refuse_stale(self) -> None:
        """Count and refuse a call from an attempt that is no longer current (invariant S11)."""
        self.state.stale_count += 1
        self.answer(Refusal("this attempt has ended or was replaced by a newer attempt", code="superseded"))
