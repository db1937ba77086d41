"""Test that a standby takes over the running tasks when the leader is killed, frozen or stopped.

The two daemons share a Postgres database. They also share a machine and a state directory, so both can reach the task
processes.
"""

import signal
import sys
from collections import Counter
from functools import partial
from pathlib import Path
from random import Random

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.load import assert_ran_exactly_once, document, lines_of
from support.scripts import PYTHON

import ffd
from ffd.testing.postgres import new_database, server
from ffd.testing.proxy import Proxy

pytestmark = [pytest.mark.postgres, pytest.mark.safety]
PATIENCE_S = 240.0
FFD = (sys.executable, "-m", "ffd.cli.main")
SETTINGS = """
[daemon]
store = "postgres"
lease_ttl_ms = "1s"
[postgres]
dsn = "{dsn}"
[local]
allow_shared_store = true
"""


class Head(RealDaemon):
    """A daemon that the test can send signals to."""

    def signal(self, number: int) -> None:
        assert self.process is not None
        self.process.send_signal(number)


class Pair:
    """A leader and a standby, which swap roles at each takeover."""

    def __init__(self, tmp_path: Path, database: str) -> None:
        self.directory = tmp_path
        self.config = config = tmp_path / "ffd.toml"
        config.write_text(SETTINGS.format(dsn=new_database(database)))
        self.leader, self.standby = [
            Head(tmp_path / "state", "--config", str(config), "--pretend", "4x8:H100") for _ in range(2)
        ]
        self.standby.address += "2"

    async def start(self) -> None:
        await self.leader.start()
        await self.standby.stand_by()

    async def wait_for_takeover(self) -> None:
        await self.standby.says('"loaded"')
        self.leader, self.standby = self.standby, self.leader

    async def stop(self) -> None:
        for head in (self.standby, self.leader):
            assert head.stop() == 0


@pytest.mark.parametrize("count", [pytest.param(5, marks=pytest.mark.slow), pytest.param(30, marks=pytest.mark.full)])
def test_takeovers_under_load(tmp_path: Path, count: int) -> None:
    """Repeatedly kill the leader with SIGKILL, and restart it as a service manager would."""
    anyio.run(_takeovers, Pair(tmp_path, "takeovers"), count)


async def _takeovers(pair: Pair, count: int) -> None:
    journal, random = pair.directory / "journal", Random(count)
    workflows = []
    await pair.start()
    for cycle in range(count):
        gate = pair.directory / f"gate-{cycle}"
        with anyio.fail_after(PATIENCE_S):
            workflows.append(await _run_across_takeover(pair, document(journal, gate), f"key-{cycle}", gate, random))
    async with pair.leader.client() as client:
        states = Counter([(await client.get(str(workflow))).state for workflow in workflows])
    assert states == {"succeeded": count}
    assert_ran_exactly_once(lines_of(journal), sorted(workflows))
    await pair.stop()
    fsck = [*FFD, "fsck", "--state", str(pair.leader.state), "--config", str(pair.config)]
    assert (await anyio.run_process(fsck)).returncode == 0


async def _run_across_takeover(pair: Pair, source: bytes, key: str, gate: Path, random: Random) -> int:
    """Submit a workflow and watch it to completion while the leader is killed. The client must see no error."""
    events_left = random.randrange(0, 40)
    async with pair.standby.client() as client, anyio.create_task_group() as group:
        if not events_left:
            group.start_soon(_replace_leader, pair, gate)
        result = await client.submit(source, key=key)
        async for page in client.watch(str(result.workflow), token="0.0"):
            if events_left > 0:
                events_left -= len(page.events)
                if events_left <= 0:
                    group.start_soon(_replace_leader, pair, gate)
    return result.workflow


async def _replace_leader(pair: Pair, gate: Path) -> None:
    """Kill the leader, wait for the takeover, release the `held` task and restart the old leader as a standby."""
    dead = pair.leader
    dead.kill()
    await pair.wait_for_takeover()
    gate.touch()
    await dead.stand_by()


STEP_PROGRAM = """
import os, time, ffd
step = 0
while not os.path.exists({gate!r}):
    step += 1
    assert ffd.save_checkpoint({{"step": step}})
    print("step", step, flush=True)
    time.sleep(0.05)
ffd.set_output("steps", step)
"""


def test_a_leader_that_is_cut_off_from_the_database_is_replaced(tmp_path: Path) -> None:
    """Check that the old leader becomes a standby when the network recovers, and that its tasks run exactly once."""
    anyio.run(_cut_off, Pair(tmp_path, "cut_off"))


async def _cut_off(pair: Pair) -> None:
    journal, gate = pair.directory / "journal", pair.directory / "gate"
    async with Proxy(server().port) as proxy:
        proxy_config = pair.directory / "through.toml"
        proxy_config.write_text(SETTINGS.format(dsn=server().network_dsn("cut_off", proxy.port)))
        pair.leader.args = ("--config", str(proxy_config), *pair.leader.args[2:])
        await pair.start()
        async with pair.standby.client() as client:
            workflow = (await client.submit(document(journal, gate))).workflow
            proxy.fault = "silence"
            await pair.wait_for_takeover()
            gate.touch()
            async for _ in client.watch(str(workflow), token="0.0"):
                pass
            proxy.fault = ""
            await pair.standby.says('"standing by"')
    assert_ran_exactly_once(lines_of(journal), [workflow])
    await pair.stop()


@pytest.mark.full
def test_clients_fail_over_from_a_stopped_or_frozen_leader(tmp_path: Path) -> None:
    """Check that takeovers are transparent to a task's SDK calls, to `ffd logs -f` and to `Run.wait`."""
    anyio.run(_follow, Pair(tmp_path, "followers"))


async def _follow(pair: Pair) -> None:
    gate, script = pair.directory / "gate", pair.directory / "talks.py"
    script.write_text(STEP_PROGRAM.format(gate=str(gate)))
    source = {"name": "talks", "tasks": {"t": {"run": f"{PYTHON} {script}", "outputs": {"steps": "int"}}}}
    await pair.start()
    program = ffd.connect(pair.standby.address).submit(source)
    follow = [*FFD, "--address", pair.standby.address, "logs", "-f", program.handle]
    with open(pair.directory / "lines", "wb") as lines:
        async with await anyio.open_process(follow, stdout=lines, stderr=None) as following:
            async with anyio.create_task_group() as group:
                group.start_soon(partial(anyio.to_thread.run_sync, partial(program.wait, check=True)))
                await _hand_over(pair)
                await _freeze(pair)
                gate.touch()
            assert await following.wait() == 0
    steps = program["t"].outputs["steps"]
    log_lines = (pair.directory / "lines").read_text().splitlines()
    counted = [line.rpartition("step ")[2] for line in log_lines if "step " in line]  # Skip the SDK's warnings.
    assert counted == [str(step) for step in range(1, steps + 1)]
    await pair.stop()


async def _hand_over(pair: Pair) -> None:
    """Stop the leader with `ffd daemon stop`, and restart it as a standby after the takeover."""
    stopped = pair.leader
    await anyio.run_process([*FFD, "--address", stopped.address, "daemon", "stop"])
    await pair.wait_for_takeover()
    assert stopped.wait() == 0
    await stopped.stand_by()


async def _freeze(pair: Pair) -> None:
    """Freeze the leader until the standby takes over, then check that the old leader resumes as a standby."""
    frozen = pair.leader
    frozen.signal(signal.SIGSTOP)
    await pair.wait_for_takeover()
    frozen.signal(signal.SIGCONT)
    await frozen.says('"standing by"')
