"""Estimate the duration of tasks that come from a snapshot or a submitted workflow file instead of a trace.

The first available source is used:

1. The task's `VIRTUAL_DURATION` environment variable.
2. The duration learned from earlier attempts with the same name.
3. The task's `timeout.run`.
4. A default duration.

An attempt that has already outlasted its estimate is assumed to be half done. The result's notes list the sources that
were used.
"""

from collections import Counter

from msgspec.structs import replace

from ffd.core.effects import Launch, Staging
from ffd.core.expr import ExprError
from ffd.core.packed_env import artifact_destinations, map_values
from ffd.core.spec import Task, Text
from ffd.core.state.apply import State
from ffd.core.text import duration_text, some
from ffd.core.workflow.expr_context import ExprContext
from ffd.core.workflow.live import LiveWorkflow
from ffd.plugins.support.simulated_task import Behaviour, gang_behavior, is_configured

ASSUMED_MS = 3_600_000
RESOLVER_MS = 60_000  # for the task that ffd adds to resolve a Python environment
FROM_ENVIRONMENT = "taken from VIRTUAL_DURATION"
FROM_HISTORY = "estimated from earlier attempts"
TIMEOUT = "estimated from timeout.run"
NAMES_COUNT = 5


class Estimates:
    """The duration estimates of one simulation. `assumed_ms` is the default for tasks with no other estimate."""

    def __init__(self, state: State, assumed_ms: int = ASSUMED_MS) -> None:
        self.state = state
        self.forecast = (
            state.duration_estimates.copied()
        )  # a copy, so that simulated durations do not feed back into estimates
        self.assumed_ms = assumed_ms
        self._overdue: dict[str, None] = {}
        self.bases: Counter[str] = Counter()
        self.unknown: dict[str, None] = {}  # the first few tasks that got the default duration (an ordered set)

    def behave(self, launch: Launch, now_ms: int) -> Behaviour:
        """Estimate how long the attempt in `launch` runs, and how it ends.

        The duration counts from the attempt's start, which may be before `now_ms`. The attempt succeeds unless the
        task's environment variables configure a failure.
        """
        current = self.state.current(launch.attempt)
        assert current is not None
        live, _, _, attempt = current
        task = live.dag.tasks[launch.attempt.task]
        launch = _with_environment(launch, live, task)
        configured = gang_behavior(launch)
        if is_configured(launch):
            self.bases[FROM_ENVIRONMENT] += 1
            return configured
        length_ms = self._duration_ms(live, task)
        ran_ms = now_ms - (attempt.running_at_ms or now_ms)
        if ran_ms and ran_ms >= length_ms:
            self._overdue[f"{live.handle}/{task.name}"] = None
        return replace(configured, duration_ms=length_ms if ran_ms < length_ms else 2 * ran_ms)  # keeps the artifacts

    def _duration_ms(self, live: LiveWorkflow, task: Task) -> int:
        basis = self.forecast.basis(live.series, task)
        if task.resolves_python and basis != "learnt":
            self.bases[f"assumed to be {duration_text(RESOLVER_MS)} (Python environments)"] += 1
            return RESOLVER_MS
        if basis:
            self.bases[FROM_HISTORY if basis == "learnt" else TIMEOUT] += 1
            return self.forecast.duration_ms(live.series, task)
        self.bases[f"assumed to be {duration_text(self.assumed_ms)}"] += 1
        if len(self.unknown) <= NAMES_COUNT:
            self.unknown[f"{live.row.name}/{task.name}"] = None
        return self.assumed_ms

    def notes(self) -> list[str]:
        """Return notes that tell the user where the estimated durations came from."""
        if not self.bases:
            return []
        parts = ", ".join(f"{count} {basis}" for basis, count in sorted(self.bases.items()))
        notes = [f"attempt durations: {parts}"]
        if self.unknown:
            names = list(self.unknown)
            more = " and others" if len(names) > NAMES_COUNT else ""
            notes.append(f"no duration estimate is available for {', '.join(names[:NAMES_COUNT])}{more}")
        if self._overdue:
            notes.append(f"running for longer than estimated, and assumed to be half done: {some(self._overdue)}")
        return notes


def _with_environment(launch: Launch, live: LiveWorkflow, task: Task) -> Launch:
    """Fill in the environment of a launch request for an attempt that was already running in the snapshot.

    Such requests omit the environment, but the simulator needs variables such as `VIRTUAL_DURATION`.
    """
    if not launch.report_only:
        return launch
    context = ExprContext(live, task, launch.attempt.item)

    def render(text: Text) -> str:
        try:
            return context.string(text)
        except ExprError:  # A value has changed since the launch, such as a list of checkpoints.
            return ""

    env = map_values(task.env, render)
    staging = Staging(stored=artifact_destinations(env))
    roles = tuple(
        replace(
            role, env=map_values(task.role_programs[role.name].env, render), staging=staging if role.is_lead else None
        )
        for role in launch.roles
    )
    return replace(launch, env=env, staging=staging, roles=roles)
