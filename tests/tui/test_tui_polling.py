"""Test that the `why` screen asks for the costly answer only when a queued task's cause changes or the last is old."""

from unittest.mock import AsyncMock, patch

import pytest

from ffd.core.pages import Explain
from ffd.display.refs import Target
from ffd.tui.screens import why

pytestmark = pytest.mark.anyio


async def test_the_why_screen_polls_a_queued_task_briefly() -> None:
    screen, client = why.Why(Target("1"), ""), AsyncMock()

    async def full_requests_count(reason: str) -> int:
        client.why = AsyncMock(return_value=Explain(subject="a.1", state="running", headline="", reason=reason))
        screen.found = await screen.find(client)
        assert screen.found.reason == reason
        return sum(not call.kwargs.get("brief") for call in client.why.call_args_list)

    with patch.object(why, "FULL_ANSWER_S", 3_600):
        assert [await full_requests_count(each) for each in ("space", "space", "quota", "quota")] == [1, 0, 1, 0]
    with patch.object(why, "FULL_ANSWER_S", 0):
        assert await full_requests_count("quota") == 1
