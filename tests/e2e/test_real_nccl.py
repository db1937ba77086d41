"""Each fault gets the right cause with each version of PyTorch's real NCCL backend (see `hang_cases`)."""

from pathlib import Path

import pytest
from support.e2e.harness import RealDaemon
from support.hang_cases import CASES, NODES, Case, run_case

from ffd.client import Client

pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.anyio, pytest.mark.timeout(600)]


@pytest.mark.parametrize("case", CASES, ids=str)
async def test_the_cause(case: Case, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> None:
    daemon = RealDaemon(tmp_path_factory.mktemp("s") / "d", "--pretend", NODES)
    await daemon.start()
    try:
        async with await Client.connect(daemon.address) as client:
            outcome = await run_case(client, case, tmp_path)
    finally:
        daemon.stop()
    assert outcome.is_right, "\n".join([str(outcome.cause), *outcome.logs])
