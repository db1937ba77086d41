"""Test a pod's metric series while the leader is killed. The head nodes share Postgres and S3, but no directory.

The cluster is the fake one, so the test runs the pod's program itself, with the standalone SDK on Python 3.9.
"""

import asyncio
import subprocess
import tempfile
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.kubernetes.daemon_runs import config_of, until_succeeded
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import DAEMON_HOST, KubernetesWorld, fake_world
from support.servers.lifecycle import free_ports
from support.servers.python39 import python39
from support.servers.s3 import s3_server
from support.waiting import eventually_async

from ffd.host.sdk_files import sdk_files
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.postgres, pytest.mark.safety]
# Reports 100 steps for each line of input. A forked worker reports the last 100.
PROGRAM = """
import multiprocessing, sys, ffd
def report(start):
    for step in range(start, start + 100):
        ffd.progress(step, loss=step)
for line in sys.stdin:
    report(int(line))
worker = multiprocessing.Process(target=report, args=(300,))
worker.start()
worker.join()
"""


async def steps_of(daemon: RealDaemon) -> list[int]:
    async with daemon.client() as client:
        return [step for series in (await client.series("1", points=0)).series for step in series.steps]


async def until_reported(daemon: RealDaemon, step: int) -> None:
    await eventually_async(lambda: steps_of(daemon), lambda steps: step in steps)


async def scenario(world: KubernetesWorld, first: RealDaemon, second: RealDaemon) -> None:
    pods: list[dict[str, Any]] = []
    world.nodes.behave = lambda pod: pods.append(pod) or Life(waits=True)
    await first.start()
    async with first.client() as client:
        await client.submit(b"tasks: {train: {command: [train]}}")
    await world.api.until(lambda: world.nodes.started)
    home = world.directory / "pod"
    for name, content in sdk_files().items():
        (home / "ffd" / name).parent.mkdir(parents=True, exist_ok=True)
        (home / "ffd" / name).write_bytes(content)
    env = {var["name"]: var.get("value", "") for var in pods[0]["spec"]["containers"][0]["env"]}
    (home / "token").write_text(await world.nodes.token_of(pods[0]))
    env |= {"FFD_SPOOL_DIR": str(home), "HOME": str(home), "FFD_TOKEN_FILE": str(home / "token")}
    env["FFD_ADDRESS"] = env["FFD_ADDRESS"].replace(DAEMON_HOST, "127.0.0.1")
    with subprocess.Popen([python39(), "-c", PROGRAM], cwd=home, env=env, stdin=subprocess.PIPE, bufsize=0) as program:
        program.stdin.write(b"0\n")
        await until_reported(first, 99)
        first.kill()
        program.stdin.write(b"100\n")  # while there is no leader
        await second.start()
        program.stdin.write(b"200\n")
        await until_reported(second, 299)
        program.stdin.close()
        assert await asyncio.to_thread(program.wait) == 0
    await world.nodes.finish(pods[0]["metadata"]["name"])
    async with second.client() as client:
        await until_succeeded(client, "1")
        (series,) = (await client.series("1", points=0)).series
    assert series.steps[-300:] == tuple(range(100, 400))
    assert bool(series.gaps) == (len(series.steps) < 400)
    first.args = first.args[:2]  # the address for tasks is now the second daemon's
    await first.stand_by()
    # The former leader ships what it had left.
    await eventually_async(lambda: steps_of(second), lambda steps: steps == list(range(400)))


async def run(directory: Path, settings: str) -> None:
    address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    async with fake_world(directory) as world:
        config = Path(config_of(world, address.replace("127.0.0.1", DAEMON_HOST)))
        table = f'[daemon]\nstore = "postgres"\ntokens_file = "{directory}/tokens"\n'
        token = f'[[token]]\nname = "me"\nsha256 = "{"0" * 64}"\nprojects = ["default"]\n'
        (directory / "tokens").touch(0o600)
        (directory / "tokens").write_text(token)
        config.write_text(config.read_text().replace("[daemon]\n", table) + settings)
        heads = [RealDaemon(directory / name, "--config", str(config), "--listen", address) for name in "ab"]
        try:
            with anyio.fail_after(120):
                await scenario(world, *heads)
        finally:
            for head in heads:
                if head.process is not None and head.process.poll() is None:
                    await asyncio.to_thread(head.kill)
                print(*head.lines, sep="\n")


@pytest.mark.full
def test_no_point_is_lost_or_repeated(tmp_path: Path) -> None:
    with s3_server(tmp_path) as s3, tempfile.TemporaryDirectory(prefix="ffd-") as directory:
        settings = f'[postgres]\ndsn = "{new_database("metrics")}"\n[cold_logs]\nstore = "blobs"\ninterval_ms = 1_000\n'
        settings += "[blobs]\n" + "".join(f'{name} = "{value}"\n' for name, value in s3.settings().items())
        anyio.run(run, Path(directory), settings)
