"""Record the Python stacks of an attempt in its log before it is stopped for being idle, and report their verdict.

The recorder stands between the core's `Stop` effects and the launcher. It holds back the stop of an idle attempt for at
most `HOLD_MS`, whatever happens to the capture. After a restart, recovery repeats the stop at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from functools import partial
from typing import cast

import anyio

from ffd._daemon.dependencies import Dependencies
from ffd._daemon.error_boundary import capture_error
from ffd.core._hangs.stack_rule import RankStack, judge_stacks
from ffd.core._hangs.verdicts import judged_replicas, only_verdict
from ffd.core._state.apply import State
from ffd.core._views.gang_roles import is_service
from ffd.core.effects import Stop
from ffd.core.model import AttemptId, Hang
from ffd.core.reports import AnyReport, _StacksJudged
from ffd.core.spec import Gang
from ffd.errors import Refusal
from ffd.plugins._interfaces import optional
from ffd.plugins.ports import Runtime
from ffd.plugins.replica_access import SupportsLogNotes
from ffd.protocol.stack_shapes import StackReport

CAPTURE_S = 18.0
HOLD_MS = 20_000.0
NOTE_BYTES = 128 << 10
REPLICAS_COUNT = 64  # replicas that are inspected concurrently, over all attempts
RULES = {"idle-gpus": "idle_gpus.stop_after_ms", "step": "timeout.step"}  # by the cause's reason


class IdleStacks:
    """The stops that wait for a stack capture during one leader term. `send` passes a stop on to the launcher."""

    def __init__(
        self,
        parts: Dependencies,
        runtime: Runtime,
        state: State,
        send: Callable[[Stop], None],
        report: Callable[[Sequence[AnyReport]], Awaitable[None]] | None = None,
    ) -> None:
        self._deps = parts
        self._runtime = runtime
        self._state = state
        self._send = send
        self._report = report
        self._held: dict[AttemptId, Stop] = {}  # bounded by the number of active attempts
        self._to_record: asyncio.Queue[Stop] = asyncio.Queue()
        self._limiter = anyio.CapacityLimiter(REPLICAS_COUNT)

    def perform(self, stop: Stop) -> None:
        self.release(stop.attempt)
        if stop.is_idle and optional.records_stacks(self._runtime):
            self._held[stop.attempt] = stop
            self._to_record.put_nowait(stop)
        else:
            self._send(stop)

    def release(self, attempt: AttemptId) -> None:
        """Send the attempt's stop if it is held. Call this before any later effect, which must not overtake it."""
        if stop := self._held.pop(attempt, None):
            self._send(stop)

    def release_cancelled(self) -> None:
        """Send the held stops of cancelled workflows. The core does not stop an attempt twice."""
        for attempt in list(self._held):
            current = self._state.current(attempt)
            if current is None or current[0].is_aborted(attempt.task):
                self.release(attempt)

    async def run(self) -> None:
        async with anyio.create_task_group() as tasks:
            while True:
                tasks.start_soon(self._record_and_release, await self._to_record.get())

    async def _record_and_release(self, stop: Stop) -> None:
        clock = self._deps.clock
        alarm = clock.call_at(clock.monotonic_ms() + HOLD_MS, partial(self.release, stop.attempt))
        try:
            error = await capture_error(partial(self._record, stop))
        finally:
            alarm.cancel()
        if error is not None:
            self._deps.log.warning(
                "cannot record an idle task's stacks", attempt=stop.attempt.label(), reason=str(error)
            )
        self.release(stop.attempt)

    async def _record(self, stop: Stop) -> None:
        from ffd._api.operations.stack_capture import capture
        from ffd.protocol._stack_text import format_report

        attempt, current = stop.attempt, self._state.current(stop.attempt)
        if current is None:
            return
        live, task, _, running = current
        ref = f"{live.row.handle}/{attempt.task}" + (f"[{attempt.item}]" if task.vertex.spec.is_fanout else "")
        nodes, answered = tuple(place.node for place in running.places), []
        spec = task.vertex_of(attempt.item).spec
        roles = tuple(role.name for role in spec.gang.roles for _ in range(role.replicas))
        try:
            runtime = optional.require_exec(self._runtime)
            groups = await capture(runtime, attempt, range(len(nodes)), CAPTURE_S, self._limiter, roles)
        except Refusal as refusal:
            text = f"cannot record the stacks: {refusal.message}" + (f" ({refusal.hint})\n" if refusal.hint else "\n")
        else:
            report = StackReport(ref=ref, attempt=attempt.attempt, nodes=nodes, groups=tuple(groups), roles=roles)
            text = format_report(report)
            verdict = stack_verdict(report, spec.gang, running.exited)
            if verdict is not None and attempt in self._held and self._report is not None:
                text += f"ffd: {verdict.text}\n"
                await self._report([_StacksJudged(attempt, verdict)])
            answered = [member.replica for group in groups for member in group.members if member.pid]
        note = text.encode()[-NOTE_BYTES:].decode(errors="ignore")
        reason = running.stop_cause.reason if running.stop_cause else ""
        rule = RULES.get(reason, "timeout.idle")
        data = f"\nffd: `{rule}` is stopping this task.\n{note}".encode()
        rank = min((rank for rank in answered if not is_service(spec, rank)), default=spec.gang.lead_rank)
        await cast(SupportsLogNotes, self._runtime).add_log_note(attempt, rank, data)


def stack_verdict(report: StackReport, gang: Gang, exited: Collection[int] = ()) -> Hang | None:
    """Judge the stacks of each gang role. One that has lost a replica gets no verdict, because it may wait for that."""
    from ffd._api.operations.stack_capture import NO_PROCESS

    by_replica: dict[int, list[RankStack]] = {}
    for group in report.groups:
        if group.kind != "main" or group.problem == NO_PROCESS:
            continue
        frames = tuple(f"{frame.file}:{frame.line} in {frame.function}" for frame in group.frames)
        for member in group.members:
            is_launcher = member.rank < 0 and member.pid != 0
            if not is_launcher and member.replica not in exited:
                stack = RankStack(member.replica, member.rank, frames, group.problem)
                by_replica.setdefault(member.replica, []).append(stack)
    verdicts = [
        judge_stacks([stack for replica in replicas for stack in by_replica[replica]], report.nodes)
        for replicas in judged_replicas(gang, len(report.nodes))
        if all(replica in by_replica for replica in replicas)
    ]
    return only_verdict(verdicts)
