"""Run the runtime conformance suite against the Kubernetes runtime on the fake API server."""

import asyncio
from pathlib import Path

import pytest
from support.kubernetes.kubernetes_world import fake_world

from ffd.testing.conformance.runtime import CHECKS, Check

pytestmark = pytest.mark.process


@pytest.mark.parametrize("namespace", ["", "ml-{tenant}"])
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(check: Check, namespace: str, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with fake_world(tmp_path, namespace=namespace) as world:
            await check(world)
            used = {call.split("/")[4] for call in world.api.calls if call.startswith("POST /api/v1/namespaces/")}
            assert used <= {"ml-team--test" if namespace else "ffd"}

    asyncio.run(scenario())
