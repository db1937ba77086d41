"""Reading: state -> pages, for live workflows from memory, for ended ones from their stored rows; durable facts only.

A page of a live workflow is made at once and given when what it reflects is durable. While the storage is full memory
is ahead of the store, and everything is read from stored rows. Called by the engine. Never here: the shape of a page
(`core.views.workflows`), names (`names`).
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence
from typing import TypeVar

import anyio.to_thread
import msgspec

from ffd.core.limits import Limits
from ffd.core.model import TERMINAL, Listing, Rows, Workflow
from ffd.core.pages import WorkflowPage
from ffd.core.state.apply import State
from ffd.core.state.reload import load_ended, look_once
from ffd.core.views.workflows import page_of, workflow_page
from ffd.daemon.commits import Commits
from ffd.errors import Refusal
from ffd.plugins.ports import Store

T = TypeVar("T")
ENDED_COUNT = 8  # ended workflows kept loaded: who looks at one looks again
ENDED_BYTES = 4 << 20  # rows of one that is kept
ENDED_PAGES_COUNT = 10_000  # pages of ended workflows kept
MANY_COUNT = 50_000  # rows
INLINE_BYTES = 64 << 10  # rows that are decoded in the loop; more go to a thread
INLINE_COUNT = 10_000  # tasks and items of an ended workflow that are looked at in the loop

_decode_workflow = msgspec.msgpack.Decoder(Workflow).decode


class Reads:
    """Of one reign."""

    def __init__(self, state: State, commits: Commits, store: Store, limits: Limits) -> None:
        self._state = state
        self._commits = commits
        self._store = store
        self._limits = limits
        self._ended: OrderedDict[int, State] = OrderedDict()
        self._pages: OrderedDict[int, WorkflowPage] = OrderedDict()
        self._loading: dict[int, object] = {}

    def learn(self, listings: Sequence[Listing]) -> None:
        """These rows are durable now: what was, or is being, loaded of them is out of date."""
        for found in listings:
            self.drop(found.workflow)

    def drop(self, workflow: int) -> None:
        """Forget what was, or is being, loaded of it."""
        self._ended.pop(workflow, None)
        self._pages.pop(workflow, None)
        self._loading.pop(workflow, None)

    async def read(self, workflow: int, view: Callable[[State], T]) -> T:
        """`view` of a state that holds this workflow. Refusal (not_found): no such workflow."""
        await self._commits.at_rest()
        if workflow in self._state.workflows:
            page = view(self._state)
            if await self._commits.settled():
                return page
        else:
            await self._commits.settled()  # its end must be stored before its rows are read
        state = await self._stored(workflow)
        if workflow in self._ended or state.item_count <= INLINE_COUNT:
            return view(state)
        return await anyio.to_thread.run_sync(look_once, view, state)  # nobody else has it

    async def cluster(self, view: Callable[[State], T]) -> T:
        """`view` of the whole state; while the storage is full it may be ahead of what is stored."""
        await self._commits.at_rest()
        page = view(self._state)
        await self._commits.settled()
        return page

    async def pages(self, listings: Sequence[Listing]) -> list[WorkflowPage]:
        """A page for each, in order; those removed meanwhile are left out."""
        await self._sum_up([listing.workflow for listing in listings if not listing.live])
        found = []
        for listing in listings:
            try:
                found.append(await self.workflow(listing.workflow))
            except Refusal:
                continue
        return found

    async def workflow(self, workflow: int) -> WorkflowPage:
        """What the page says is durable, so watching may start from the commit it names."""
        if workflow not in self._state.workflows:
            await self._sum_up([workflow])
            known = self._pages.get(workflow)
            if known is not None:
                return known
        return await self.read(workflow, lambda state: self._page(state, workflow))

    async def _sum_up(self, workflows: Sequence[int]) -> None:
        """Make pages of ended workflows from what they left in their own rows, however many tasks they had. Those that
        ended under an older version left nothing."""
        unknown = [workflow for workflow in workflows if workflow not in self._pages]
        if not unknown:
            return
        await self._commits.settled()  # their ends must be stored
        mark = object()
        self._loading.update(dict.fromkeys(unknown, mark))
        heads = await self._store.read_heads(unknown)
        for workflow in unknown:
            if self._loading.get(workflow) is not mark:
                continue  # there is something newer
            del self._loading[workflow]
            row = _decode_workflow(heads[workflow]) if workflow in heads else None
            if row is not None and row.summary is not None:
                _keep(self._pages, workflow, page_of(row, row.summary, self._commits.durable), ENDED_PAGES_COUNT)

    def _page(self, state: State, workflow: int) -> WorkflowPage:
        return workflow_page(state, workflow, self._commits.stepped if state is self._state else self._commits.durable)

    async def _stored(self, workflow: int) -> State:
        """A state of this one workflow, from its rows. Kept when it has ended: then it changes no more, unless a retry
        opens it again, which `learn` tells, also while it is being loaded."""
        found = self._ended.get(workflow)
        if found is not None:
            self._ended.move_to_end(workflow)
            return found
        loading = self._loading[workflow] = object()
        rows = await self._store.read_workflow(workflow)
        if workflow not in rows.workflows:
            raise Refusal(f"there is no workflow {workflow}", code="not_found", field="ref")
        size = _size_bytes(rows)
        if size <= INLINE_BYTES:
            state = State.load(rows, self._limits)
        else:
            is_ended = _decode_workflow(rows.workflows[workflow]).state in TERMINAL
            state = await anyio.to_thread.run_sync(load_ended if is_ended else State.load, rows, self._limits)
        if self._loading.get(workflow) is loading:
            del self._loading[workflow]
            if state.workflows[workflow].row.state in TERMINAL:
                _keep(self._pages, workflow, self._page(state, workflow), ENDED_PAGES_COUNT)
                if size <= ENDED_BYTES:
                    _keep(self._ended, workflow, state, ENDED_COUNT)
        return state


def _keep(cache: OrderedDict[int, T], workflow: int, value: T, count: int) -> None:
    cache[workflow] = value
    cache.move_to_end(workflow)
    if len(cache) > count:
        cache.popitem(last=False)


def _size_bytes(rows: Rows) -> int:
    """More than is kept, if there are so many that to add them up takes a while."""
    if len(rows.tasks) + len(rows.items) > MANY_COUNT:
        return ENDED_BYTES + 1
    groups = (rows.workflows, rows.tasks, rows.items, rows.specs)
    return sum(len(blob) for group in groups for blob in group.values())
