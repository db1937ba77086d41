"""Launch an attempt once its paths are free (see `core.workflow.files.path_claims`).

An attempt fails if another one uses its paths, unless that one is being cancelled and will not run again. The attempt
then stays `launching`, and its launch request is held back until the other has ended. This is what happens when a
schedule replaces a run whose task saves its state before it exits.
"""

from ffd.core import effects
from ffd.core import events as ev
from ffd.core.handlers.step_context import StepContext
from ffd.core.model import CANCELLATION_CAUSES, AttemptId, Cause
from ffd.core.workflow.files.path_claims import claims_of


def claim_paths(context: StepContext, request: effects.Launch) -> str:
    """Try to reserve the shared paths that a launch request uses. There are three outcomes:

    * The paths are free: reserve them and return "".
    * An attempt that will keep running uses them: return an error message.
    * They will soon be free: add the request to `path_claims.waiting` and return "". The caller must not send a
      request that is waiting there, because `launch_waiting` does so later.
    """
    paths = context.state.path_claims
    claims = claims_of(request)
    if not paths.conflict(claims):
        paths.hold(request.attempt, claims)
        return ""

    leaving = {holder for holder in paths.holders() if _is_leaving(context, holder)}
    if message := paths.conflict(claims, ignored=leaving):
        return message
    paths.waiting[request.attempt] = request
    return ""


def launch_waiting(context: StepContext) -> None:
    """Launch the waiting attempts whose paths are now free, and stop any that can no longer get their paths."""
    waiting = context.state.path_claims.waiting
    for attempt, request in list(waiting.items()):
        del waiting[attempt]  # `claim_paths` puts it back if it has to wait longer.
        current = context.state.current(attempt)
        if current is None:
            continue
        _, _, item, _ = current
        if item.state != "launching":  # The attempt was stopped while it waited.
            continue

        if message := claim_paths(context, request):
            context.emit(ev.AttemptStopping(attempt, Cause("error", message), grace_ms=0))  # No program has started.
        elif attempt not in waiting:
            context.effect(request)


def _is_leaving(context: StepContext, attempt: AttemptId) -> bool:
    """Return whether the attempt has ended or is being cancelled, so that its paths will soon be free."""
    current = context.state.current(attempt)
    if current is None:
        return True  # It has ended in this step, and is about to release its paths.
    live, _, _, running = current
    cause = running.stop_cause.kind if running.stop_cause else ""
    return live.is_aborted(attempt.task) or cause in CANCELLATION_CAUSES or cause == "item-cancelled"
