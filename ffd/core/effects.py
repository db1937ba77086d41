"""Effects: actions, such as launching a task, that the daemon executes after committing the core's events.

The handlers in `core.step.EFFECT` emit effects, and `daemon.launcher` and `daemon.timers` execute them. Every effect
identifies its target and is idempotent, so the daemon can safely repeat it after a crash.
"""

from __future__ import annotations

from typing import Any

import msgspec

from ffd.core.model import AttemptId, Place, Timer
from ffd.core.spec import ARTIFACT, Gang, Resources, Volume


class Effect(msgspec.Struct, frozen=True, tag=True, gc=False):
    """The base class of all effects."""


class Launch(Effect, frozen=True, gc=False):
    """A request to start all replicas of an attempt.

    The runtime reports the result for each rank as `ReplicaStarted`, `ReplicaExited` or `LaunchFailed`. Exactly one of
    `script`, `argv` and `function` is set.

    `env` holds the user's variables, plus variables that carry the values of the script's `${{ }}` expressions. The
    daemon adds FFD_ADDRESS and FFD_TOKEN. The runtime adds the variables from `identity`, FFD_OUTPUT,
    FFD_CHECKPOINT_DIR, MASTER_ADDR, MASTER_PORT and the rank variables.
    """

    attempt: AttemptId
    handle: str  # name.number of the workflow
    project: str
    places: tuple[Place, ...]  # the placement of each replica, indexed by rank
    script: str = ""
    argv: tuple[str, ...] = ()
    function: str = ""
    outputs: tuple[str, ...] = ()  # names of the outputs that the function's return value may set
    with_: dict[str, Any] = {}
    env: dict[str, str] = {}
    files: dict[str, str] = {}
    workdir: str = ""
    base_dir: str = ""
    image: str = ""
    resources: Resources = Resources()
    launcher: str = "none"  # none | torchrun | mpi
    idle_ms: int = 0  # idle timeout; if positive, the runtime reports the attempt's activity
    keeps_checkpoint: bool = False  # the task declares `checkpoint`, so its checkpoint directory must exist
    checkpoint_path: str = ""  # the checkpoint directory, if the workflow file specifies one
    restored: dict[str, Any] | None = None  # checkpoint of an earlier attempt
    # The attempt was already running before a daemon restart. The runtime must start nothing and only report each
    # replica's status. It reports a missing replica as node-lost.
    report_only: bool = False
    forgotten_count: int = 0  # the checkpoint directory of attempts up to this number must not be reused
    volumes: tuple[Volume, ...] = ()
    template: str = ""
    secrets: dict[str, str] = {}  # environment variable -> NAME/KEY of the secret
    grace_ms: int = 0  # grace period for stopping, which also applies to stops that ffd did not request
    run_subdir: str = ""  # if set, FFD_RUN_DIR is this subdirectory of the workflow's run directory

    def identity(self) -> dict[str, str]:
        """Return the environment variables that identify the workflow, task, item and attempt."""
        attempt = self.attempt
        return {
            "FFD_RUN": self.handle,
            "FFD_PROJECT": self.project,
            "FFD_WORKFLOW": str(attempt.workflow),
            "FFD_TASK": attempt.task,
            "FFD_ITEM": str(attempt.item),
            "FFD_ATTEMPT": str(attempt.attempt),
        }

    def artifacts(self) -> dict[str, str]:
        """Return the declared path or URI of each artifact that the task must produce, keyed by artifact name."""
        return {
            name.removeprefix(ARTIFACT): location for name, location in self.env.items() if name.startswith(ARTIFACT)
        }


class Stop(Effect, frozen=True, gc=False):
    """A request to stop all running replicas of an attempt.

    The runtime notifies each replica and sends SIGTERM to its process group, followed by SIGKILL after `grace_ms`.
    Replicas that have already exited or never started are reported as exited.
    """

    attempt: AttemptId
    ranks: int  # number of replicas
    grace_ms: int
    reason: str  # a CauseKind
    project: str = ""  # the workflow's project, or "" if it is no longer known


class Settled(Effect, frozen=True, gc=False):
    """A notice that the runtime may delete the records that it keeps about an attempt.

    The core sends the notice after storing the attempt's outcome, or when the runtime reports the exit of an attempt
    that is no longer active.
    """

    attempt: AttemptId


class SetTimer(Effect, frozen=True, gc=False):
    """A request to send `TimerFired` to the core at `at_ms`. If the timer is already set, its deadline is replaced."""

    timer: Timer
    at_ms: int


class ClearTimers(Effect, frozen=True, gc=False):
    """A request to cancel an attempt's timers.

    An `attempt` with item index -1 stands for its whole workflow, and cancels all of that workflow's timers.
    """

    attempt: AttemptId


class Forget(Effect, frozen=True, gc=False):
    """A request to free the daemon's in-memory data for a finished workflow: progress, barriers and timers."""

    workflow: int


class Again(Effect, frozen=True, gc=False):
    """A request to run the state machine again, because the last step left work unfinished.

    Each step does a limited amount of work so that the daemon stays responsive. The daemon triggers the next step by
    queueing an empty input (`Poke`) behind the inputs that are already waiting.
    """


class Waiting(msgspec.Struct, frozen=True, gc=False):
    """A group of pending gangs with the same resource request that could start if the cluster had more capacity.

    The daemon sends these groups to runtimes that support autoscaling (see `core.scheduler.demand`). Unlike the other
    classes in this module, this class is not an `Effect`.
    """

    resources: Resources
    gang: Gang
    gang_count: int
    duration_ms: int = 0  # estimated run time of each gang, or 0 if unknown
    pool: str = ""  # the node pool that should grow for these gangs, if the runtime has reported pools
    closed_nodes: tuple[str, ...] = ()  # the pool's nodes that ffd will not use, e.g. because of a quarantine


AnyEffect = Launch | Stop | Settled | SetTimer | ClearTimers | Forget | Again
