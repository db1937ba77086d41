"""Test a client that calls a service which the daemon does not have."""

from __future__ import annotations

from pathlib import Path

import pytest
from support.api.scripted import served

from ffd._api.grpc.series import Metrics
from ffd.errors import Refusal

pytestmark = pytest.mark.process


@pytest.mark.anyio
async def test_an_unknown_method_asks_for_an_upgrade(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Metrics, "__mapping__", lambda self: {})
    async with served(tmp_path) as daemon, daemon.client() as client:
        with pytest.raises(Refusal) as raised:
            await client.series("1")
    assert (raised.value.code, raised.value.hint) == ("unsupported", "upgrade the daemon")
