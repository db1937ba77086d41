"""The exit of a local replica reports what it has read, whichever request the runtime saw last."""

import sys

import pytest
from support.conformance.runtime_worlds import A, LocalWorld, in_loop, launch_of

from ffd.core.effects import Recording
from ffd.testing.conformance.runtime import opened

pytestmark = [pytest.mark.slow, pytest.mark.process, pytest.mark.safety]

PROGRAM = """
import os, time
open("data.txt").read()
while not os.path.exists("end"):
    time.sleep(0.01)
"""


@in_loop
async def test_reads_are_reported_after_a_new_leader_has_asked_for_the_status(world: LocalWorld) -> None:
    project = world.state_dir.with_name("project")
    project.mkdir()
    (project / "data.txt").write_text("1")
    launch = launch_of(A, argv=(sys.executable, "-c", PROGRAM), base_dir=str(project), recording=Recording())
    async with opened(world) as watched:
        await watched.launch(launch)
        await watched.launch(launch_of(A, report_only=True))
        (project / "end").touch()
        [exited] = await watched.exits(A)
    assert "data.txt" in str(exited.reads)
