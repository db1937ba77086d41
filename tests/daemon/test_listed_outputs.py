"""Test that a list of workflows can include their outputs, whether they are running, finished or archived."""

import anyio
from support.daemon.archive_site import ARCHIVE, Site, without_threads  # noqa: F401
from support.daemon.world import ended, lasting, run, submit

from ffd.core.model import AttemptId
from ffd.core.pages import WorkflowPage
from ffd.core.reports import OutputsReported
from ffd.plugins.ports import ListQuery
from ffd.protocol.codec import from_proto, to_proto
from ffd.views.listed_outputs import MAX_LISTED_OUTPUT_BYTES


@run
async def test_outputs_are_listed_on_request_for_every_stage_of_a_workflow() -> None:
    site = Site(ARCHIVE)
    async with site.daemon() as daemon:

        async def listed(**query: bool) -> tuple[object, int]:
            (page,) = await daemon.engine.workflows(ListQuery(**query))
            assert from_proto(WorkflowPage, to_proto(page)) == page
            return page.outputs, page.omitted_outputs_count

        workflow = (await submit(daemon, lasting("a", "10s"), lasting("b", "10s", "a"))).workflow
        await anyio.sleep(5)
        outputs = {"loss": 0.5, "long": "x" * MAX_LISTED_OUTPUT_BYTES}
        await daemon.engine.tell(OutputsReported(AttemptId(workflow, "a", 0, 1), outputs))
        assert await listed(outputs=True) == ({}, 0)  # the attempt can still fail
        await anyio.sleep(10)
        assert await listed(outputs=True) == ({"a.loss": 0.5}, 1)
        await ended(daemon, workflow)
        assert await listed(outputs=True) == ({"a.loss": 0.5}, 1)
        assert await listed() == (None, 0)
        assert await site.sweep(daemon) == 1
        assert await listed(outputs=True, archived=True) == ({"a.loss": 0.5}, 1)
