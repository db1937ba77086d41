"""Tell a program that crashes from one that gave up waiting for a rank that had not started.

Both exit with an error, possibly before the gang's other pods run. The difference is how late those pods are:

    rank 0 starts at 0 s and exits at 1 s; rank 1 starts at 3 s       a crash: rank 0's failure is the cause
    rank 0 starts at 0 s and exits at 60 s; rank 1 is still pending   rank 1 is late, and its launch is the cause

A rank is late if it starts after the other rank has exited, and more than `SKEW_S` after that rank started. Only the
ranks of one gang role are compared: another role may take much longer to start, because it has another image.
"""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections.abc import Callable, Collection

from ffd.plugins._runtime.kubernetes.lifecycle.pod_stopper import PodStopper, verdict_of
from ffd.plugins._runtime.kubernetes.manifest.pod_layout import ROLE
from ffd.plugins._runtime.kubernetes.pod_status import outputs_of
from ffd.plugins._runtime.kubernetes.replica import Replica

SKEW_S = 20.0  # How far apart a gang's pods may start on healthy nodes that have the image.


async def blame_late_starts(
    replica: Replica, gang: Collection[Replica], stopper: PodStopper, pending_reason: Callable[[Replica], str]
) -> None:
    """Fail the launch of the ranks that were late for an exited replica, or of that replica if it was late."""
    role = replica.pod.metadata.labels.get(ROLE)
    gang = [peer for peer in gang if peer.pod.metadata.labels.get(ROLE) == role]
    if replica.verdict is None and (peer := _missed_peer(replica, gang)):
        replica.verdict = verdict_of(replica, "launch", _late_reason(peer))
        return
    for late in await _pending_peers(replica, gang):
        stopper.fail_launch(late, late.outcome.kind or "launch", _late_reason(replica, pending_reason(late)))


async def _pending_peers(replica: Replica, gang: Collection[Replica]) -> list[Replica]:
    """Return the pending ranks that are to blame for a replica's exit. First wait until they are late."""
    if not _has_failed_by_itself(replica):
        return []
    pending = [peer for peer in gang if _is_pending(peer)]
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(min(SKEW_S, replica.outcome.started_at_ms / 1000 + SKEW_S - time.time())):
            for peer in pending:
                await peer.has_left_pending.wait()
    return [peer for peer in pending if _is_pending(peer)]


def _missed_peer(replica: Replica, gang: Collection[Replica]) -> Replica | None:
    """Return a rank that had already given up when `replica` started, which can happen while no daemon is running."""
    started_at_ms = replica.outcome.started_at_ms
    for peer in gang:
        outcome = peer.outcome
        is_late = started_at_ms > outcome.ended_at_ms > 0 and started_at_ms > outcome.started_at_ms + SKEW_S * 1000
        if is_late and _has_failed_by_itself(peer):
            return peer
    return None


def _late_reason(peer: Replica, detail: str = "") -> str:
    """Explain the failure of a late rank. `peer` is the rank that gave up, and `detail` is why the pod was pending."""
    outcome = peer.outcome
    status = f"signal {outcome.signal}" if outcome.signal else f"exit code {outcome.exit_code}"
    return f"the pod had not started when rank {peer.key[1]} failed with {status}" + (f": {detail}" if detail else "")


def _is_pending(replica: Replica) -> bool:
    return replica.outcome.stage == "waiting" and not replica.pod.metadata.deletion_timestamp


def _has_failed_by_itself(replica: Replica) -> bool:
    """Return whether a replica's program failed, and neither ffd, Kubernetes nor the task wrapper knows why."""
    outcome = replica.outcome
    has_failed = outcome.stage == "ended" and outcome.has_run and outcome.exit_code != 0
    return has_failed and not (outcome.kind or replica.is_delete_requested or outputs_of(outcome).lacks)
