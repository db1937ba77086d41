"""Test the limit on open files of a real daemon and its tasks."""

import resource
from pathlib import Path

import pytest
from support.e2e.harness import RealDaemon

pytestmark = pytest.mark.full

WORKFLOW = b"tasks: {t: {run: 'echo files=$(ulimit -Sn) >> $FFD_OUTPUT', outputs: {files: int}}}"


@pytest.mark.anyio
async def test_the_daemon_raises_its_own_limit_but_not_that_of_its_tasks(tmp_path: Path) -> None:
    daemon, limits = RealDaemon(tmp_path / "state"), resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (1_000, limits[1]))
    try:
        await daemon.start()
        assert daemon.process is not None
        assert resource.prlimit(daemon.process.pid, resource.RLIMIT_NOFILE)[0] == min(limits[1], 1 << 20)
        async with daemon.client() as client:
            workflow = str((await client.submit(WORKFLOW)).workflow)
            async for _ in client.watch(workflow, token="0.0"):
                pass
            assert (await client.items(workflow, "t"))[0].outputs == {"files": 1_000}
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        daemon.stop()
