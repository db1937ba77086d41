"""Test that the inbox spreads large inputs over several commits."""

import anyio
import anyio.lowlevel
from msgspec.structs import replace
from support.daemon.world import run, submit_of

from ffd.core.model import AttemptId
from ffd.core.reports import ReplicaExited
from ffd.core.workflow.prebuilt import PrebuiltWorkflow
from ffd.daemon.failpoints import Failpoints
from ffd.daemon.write_path.commit_size import BATCH_BYTES
from ffd.daemon.write_path.inbox import Inbox


@run
async def test_large_submissions_do_not_share_a_batch() -> None:
    inbox, small = Inbox(10, Failpoints()), submit_of()
    large = replace(small, draft=PrebuiltWorkflow(small.spec, bytes(BATCH_BYTES)))
    async with anyio.create_task_group() as group:
        for command in (small, large, large, small, small):
            group.start_soon(inbox.ask, command)
        while len(inbox) < 5:
            await anyio.lowlevel.checkpoint()
        batches = [[entry.given is large for entry in await inbox.take(10)] for _ in range(3)]
        group.cancel_scope.cancel()
    assert batches == [[False, True], [True], [False, False]]


@run
async def test_reports_with_large_outputs_are_spread_over_batches_in_order() -> None:
    inbox, outputs = Inbox(100, Failpoints()), (("x", "x" * (BATCH_BYTES // 32)),)
    await inbox.report([ReplicaExited(AttemptId(1, "a", 0, 1), rank, 0, outputs=outputs) for rank in range(40)])
    batches = [[entry.given.rank for entry in await inbox.take(100)] for _ in range(2)]
    assert batches == [list(range(32)), list(range(32, 40))]
