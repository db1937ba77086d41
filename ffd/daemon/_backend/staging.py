"""Answer the task wrapper (`ffd.sdk.wrapper`), which reports each replica's phase and waits for the rest of its gang.

    Phase         The daemon                                   The replica may proceed when
    "ready"       records durably that the replica is set up   all replicas are set up, so the attempt is running
    "finished"    remembers the files that the replica stored  rank 0: all replicas have finished
                                                               other ranks: rank 0 has exited
    "unsaved"     records that a restart loses progress        always
    other text    shows the text in `ffd why`                  always

A replica repeats its call until it may proceed. Whatever a failover erases from memory is therefore sent again.
"""

from __future__ import annotations

from ffd.core.model import Attempt, AttemptId, Item
from ffd.core.reports import ReplicaSetUp, _ProgressUnsaved
from ffd.daemon.leader_term import LeaderTerm
from ffd.errors import Refusal
from ffd.protocol.shapes import StagingState

READY, FINISHED = "ready", "finished"


async def report_phase(
    term: LeaderTerm, attempt: AttemptId, rank: int, phase: str, parts: dict[str, str], now_ms: int
) -> StagingState:
    """Record a replica's phase, and return whether it may proceed."""
    item, running = _current(term, attempt)
    if rank >= len(running.places):
        raise Refusal(f"rank {rank} is out of range: the gang's ranks are 0 to {len(running.places) - 1}", field="rank")
    liveness = term.ephemeral.liveness(attempt)
    if phase == READY:
        liveness.phases.pop(rank, None)
        if item.state == "launching" and rank not in running.started:
            await term.inbox.tell(ReplicaSetUp(attempt, rank))
            await term.commits.wait_readable()
            item, _ = _current(term, attempt)
        state = StagingState(item.state == "running")
    elif phase == FINISHED:
        liveness.parts[rank] = parts
        if rank:
            state = StagingState(0 in running.exited)
        elif len(liveness.parts) == len(running.places):
            state = StagingState(True, [liveness.parts[each] for each in range(1, len(running.places))])
        else:
            state = StagingState(False)
    elif phase == "unsaved":
        await term.inbox.tell(_ProgressUnsaved(attempt, parts.get("warning", "")))
        state = StagingState(True)
    else:
        liveness.phases[rank], liveness.active_at_ms = phase, now_ms
        return StagingState(True)
    await term.commits.wait_durable()
    return state


def _current(term: LeaderTerm, attempt: AttemptId) -> tuple[Item, Attempt]:
    current = term.state.current(attempt)
    if current is None:
        raise Refusal(f"{attempt.label()} is no longer the current attempt", code="superseded")
    _, _, item, running = current
    return item, running
