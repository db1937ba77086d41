"""The table of pending GPUs by cause, which `ffd gpus` prints."""

from contextlib import aclosing
from typing import TYPE_CHECKING, cast

from ffd.cli import output
from ffd.cli.output import Column
from ffd.core.overview_pages import OverviewPage, PendingGroup
from ffd.display.gpu_phases import gpu_amount

if TYPE_CHECKING:
    from collections.abc import AsyncGenerator

    from ffd.client.client import Client
    from ffd.client.live_client import LivePage


async def read_overview(client: Client) -> OverviewPage:
    """Return the daemon's summary of the cluster."""
    async with aclosing(cast("AsyncGenerator[LivePage[OverviewPage]]", client.live(OverviewPage))) as updates:
        (overview,) = (await anext(updates)).rows
    return overview


async def pending_table(client: Client) -> str:
    """List the causes after an empty line. Return "" if no GPU task waits."""
    overview = await read_overview(client)
    # A group without an example is in projects that the caller cannot read, so it may request GPUs.
    groups = [group for group in overview.pending if group.gpu_millis or not group.example]
    columns = [
        Column("PENDING GPUS", _gpus, right=True),
        Column("TASKS", lambda group: f"{'~' if group.is_estimate else ''}{group.task_count}", right=True),
        Column("EXAMPLE", lambda group: group.example_label or "-"),
        Column("CAUSE", lambda group: group.cause),
    ]
    return "\n" + output.table(groups, columns) if groups else ""


def _gpus(group: PendingGroup) -> str:
    if not group.gpu_millis:
        return "-"
    return ("~" if group.is_estimate else "") + gpu_amount(group.gpu_millis)
