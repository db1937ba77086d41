"""Test the cheap answers for pollers: they need an opt-in, make no dry run, and never cross permissions."""

import itertools
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import aiohttp
import anyio
import pytest
from support.api.shared_daemon import TOKENS, Shared, shared_daemon

from ffd.api.auth.request_context import RequestContext
from ffd.api.limits import ApiLimits
from ffd.api.operations import shared_answers
from ffd.cli.running import progress_text
from ffd.cli.viewing.show import fetch_pending_reasons
from ffd.core.state.dry_run import DryRun
from ffd.display.workflow_tracker import WorkflowTracker
from ffd.errors import Unavailable
from ffd.plugins.ports import Principal
from ffd.tui.screens import runs

pytestmark = [pytest.mark.anyio, pytest.mark.process]
SHARED_PATHS = ("overview", "racks", "queue", "queue?project=research", "queue?project=robotics")


class Site:
    """A daemon with a full node, on which `research` and `robotics` each have a running and a queued run."""

    def __init__(self, shared: Shared, session: aiohttp.ClientSession) -> None:
        self.shared = shared
        self.queued = ""
        self._session = session

    async def submit(self, project: str) -> str:
        task = {"run": "x", "resources": {"gpus": 4}, "env": {"VIRTUAL_DURATION": "1h"}}
        source = json.dumps({"name": project, "tasks": {"t": task}}).encode()
        return str((await self.shared.owner.in_project(project).submit(source)).workflow)

    async def get(self, path: str, user: str = "", prefer: str = "") -> Any:
        """Ask as `user`, or as the daemon's owner. Return the answer, or the status of a refusal."""
        headers = {"Prefer": prefer} | ({"Authorization": f"Bearer token-{user}"} if user else {})
        async with self._session.get(f"http://localhost/api/v1/{path}", headers=headers) as reply:
            return await reply.json() if reply.ok else reply.status


@asynccontextmanager
async def full_site(directory: Path) -> AsyncIterator[Site]:
    connector = aiohttp.UnixConnector(f"{directory}/s")
    async with shared_daemon(directory, gpu_count=8) as shared, aiohttp.ClientSession(connector=connector) as session:
        site = Site(shared, session)
        for project in ("research", "robotics") * 2:
            site.queued = await site.submit(project)
        with anyio.fail_after(30):
            while (await site.get("overview"))["gpu_phases"].get("starting_millis"):
                await anyio.sleep(0.01)
        with patch.object(shared_answers, "MAX_AGE_S", 3_600):
            yield site


def counting(owner: Any, name: str) -> Any:
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


async def test_pollers_make_no_dry_run(tmp_path: Path) -> None:
    async with full_site(tmp_path) as site:
        client, path = site.shared.owner, f"workflows/{site.queued}/why"
        with counting(DryRun, "__enter__") as dry_runs:
            full, task = await client.why(site.queued), await client.why(site.queued, "t")
            assert full.what_ifs and (await site.get(path))["what_ifs"] and dry_runs.call_count
            dry_runs.reset_mock()

            board = WorkflowTracker(site.queued, await client.tasks(site.queued))
            with patch.object(board, "in_state", return_value=list(board.rows.values())):
                assert await progress_text.reasons(client, board) == {"t": task.headline}
                assert await progress_text.start_blockers(client, board) == {}
            assert len(await fetch_pending_reasons(client, await client.list())) == 2
            assert (await runs._why(site.queued)(client)).answer.summary == full.answer.summary
            assert (await site.get(path, prefer="wait=1, Brief"))["headline"] == full.headline
            for shared_path in SHARED_PATHS:
                await site.get(shared_path, prefer="shared")
            assert not dry_runs.call_count


async def test_a_shared_answer_is_the_one_that_the_caller_would_get_alone(tmp_path: Path) -> None:
    async with full_site(tmp_path) as site:
        questions = list(itertools.product(SHARED_PATHS, ("", *TOKENS, "unknown")))
        alone = [await site.get(*question) for question in questions]
        for _ in range(2):
            assert [await site.get(*question, prefer="shared") for question in questions] == alone
        for path in ("overview", "racks", "queue"):
            assert "research" in str(await site.get(path, "ana", "shared"))
            assert "research" not in str(await site.get(path, "old-operator", "shared"))


async def test_a_revoked_role_loses_the_shared_answer_at_once(tmp_path: Path) -> None:
    async with full_site(tmp_path) as site:
        await site.shared.owner.grant_role("user:old-operator", "read", "research")
        assert "research" in str(await site.get("racks", "old-operator", "shared"))
        await site.shared.owner.revoke_role("user:old-operator", "read", "research")
        assert "research" not in str(await site.get("racks", "old-operator", "shared"))


async def test_only_requests_that_opt_in_share_an_answer(tmp_path: Path) -> None:
    async with full_site(tmp_path) as site:
        with counting(type(site.shared.daemon.engine), "overview") as computed:
            await site.shared.owner.grant_role("user:bo", "read", "robotics")
            first = await site.get("overview", "bo", "shared")
            await site.submit("robotics")
            assert await site.get("overview", "old-operator", "shared") == first
            assert computed.call_count == 1
            assert (await site.get("overview", "old-operator"))["pending"] != first["pending"]


def caller(*projects: str) -> RequestContext:
    return RequestContext(None, Principal("ann", projects=projects), ApiLimits())


def test_callers_with_the_same_key_read_the_same_projects() -> None:
    projects = ("*", "a", "a/b", "ab", "b")
    callers = [caller(*each) for count in range(4) for each in itertools.permutations(projects, count)]
    readable: dict[tuple[str, ...], list[bool]] = {}
    for each in callers:
        may_read = [each.may_use(project) for project in (*projects[1:], "a/c", "c")]
        assert readable.setdefault(each.visible_scopes, may_read) == may_read


async def test_an_answer_is_computed_once_and_an_error_is_not_shared() -> None:
    answers, counter, found = shared_answers.SharedAnswers(), itertools.count(), []

    async def compute() -> int:
        await anyio.sleep(0)
        if not (number := next(counter)):
            raise Unavailable("no leader")
        return number

    async def ask() -> None:
        found.append(await answers.get(caller("a"), "question", compute))

    with patch.object(anyio, "current_time", return_value=0.0) as clock:
        with pytest.raises(Unavailable):
            await ask()
        async with anyio.create_task_group() as group:
            for _ in range(3):
                group.start_soon(ask)
        clock.return_value = shared_answers.MAX_AGE_S
        await ask()
        for question in range(shared_answers.MAX_ANSWERS_COUNT):
            await answers.get(caller("a"), question, compute)
        await ask()
    assert found == [1, 1, 1, 2, 3 + shared_answers.MAX_ANSWERS_COUNT]
