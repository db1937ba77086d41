"""Settings and checks for pods with a sidecar."""

from typing import Any

import msgspec

from ffd.core.spec import Resources, Task
from ffd.plugins.interfaces.log_batches import LogBatch
from ffd.plugins.runtime.kubernetes.manifest.task_resources import with_defaults
from ffd.testing.conformance.runtime import Wish, opened
from support.kubernetes.kubernetes_world import A
from support.kubernetes.pod_logs import log_of

CREDENTIALS = {"FFD_ADDRESS": "grpc://localhost:1", "FFD_TOKEN": "token"}


async def a_gang_with_sidecars_runs(world: Any) -> None:
    """This check joins the conformance suite for each gang backend, fake and real."""
    request = with_defaults(world.settings_table, Task("a", "command", resources=Resources(gpu_count=8)), "team")
    launch = msgspec.structs.replace(world.order(A, Wish(waits=True), 2), resources=request)
    async with opened(world) as watched:
        await watched.runtime.launch(launch, lambda: CREDENTIALS)
        await watched.started(A, 2)
        for rank in range(2):
            await watched.runtime.receive_log(A, LogBatch(rank=rank, data=b"done\n", is_last=True))
            await world.nodes.finish(world.name(A, rank))
        assert [report.exit_code for report in await watched.exits(A, 2)] == [0, 0]
        await watched.runtime.forget([A])
    assert await log_of(world) == b"done\n"
