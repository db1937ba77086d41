"""Test that the SDK sends a submission again without a field only if the daemon is too old to know that field."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from ffd.errors import Refusal
from ffd.sdk.run_calls import _submit_with_doubt


@pytest.mark.anyio
async def test_only_an_older_daemon_gets_a_submission_without_its_doubt():
    calls = Mock(ask=AsyncMock(side_effect=[Refusal("unknown field `doubt` in the body"), "accepted"]))
    assert await _submit_with_doubt(calls, {}, "stale") == "accepted"
    assert [call.args[2] for call in calls.ask.await_args_list] == [{"doubt": "stale"}, {}]

    calls = Mock(ask=AsyncMock(side_effect=[Refusal("task doubt needs a command"), "accepted"]))
    with pytest.raises(Refusal):
        await _submit_with_doubt(calls, {}, "stale")
