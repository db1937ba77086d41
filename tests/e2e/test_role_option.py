"""The commands that take `--role`, and the SDK calls that depend on the gang role, with the local runtime."""

import json
import os
import re
import sys
from pathlib import Path

import anyio
import pytest
from click.testing import CliRunner
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd

import ffd
from ffd.cli.main import main

pytestmark = [pytest.mark.full, pytest.mark.anyio, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
PROGRAM = """import os, pathlib, threading, ffd
from ffd.errors import Refusal
pathlib.Path("rank").write_text(os.environ["FFD_RANK"])
ffd.barrier(os.environ["FFD_ROLE"])
try:
    print("saved", ffd.save_checkpoint({}), flush=True)
except Refusal:
    print("refused", flush=True)
open(f"{os.environ['PIPES']}/printed{os.environ['FFD_RANK']}", "w").close()
threading.Event().wait()
"""
REFUSED = "refused"
ERRORS = {
    "logs rl --role rolout": "its gang roles are rollout, trainer",
    "logs rl/rl --role trainer --rank 1": "the gang role trainer of rl.1/rl has no rank 1",
    "logs rl/rl.1 --role rollout": "cannot be combined",
    "exec rl/rl.1 --role rollout -- true": "with --role, use --rank",
    "exec rl --role x -- true": "rl.1/rl has no gang role 'x'",
    "stack rl --role rollout --rank 2": "its ranks are 0 to 1",
    "port-forward rl --role x 80": "has no gang role 'x'",
    "cp rl/rl:rank --role x": "has no gang role 'x'",
}


async def test_commands_address_the_replicas_of_a_role(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "code").mkdir()
    monkeypatch.chdir(tmp_path / "code")
    Path("program.py").write_text(PROGRAM)
    role = {"command": [sys.executable, "program.py"], "resources": {"cpus": 0.1}, "env": {"PIPES": str(tmp_path)}}
    pipes = [tmp_path / f"printed{rank}" for rank in range(3)]
    for pipe in pipes:
        os.mkfifo(pipe)
    roles = {"rollout": {**role, "replicas": 2, "service": True}, "trainer": role}
    Path("rl.json").write_text(json.dumps({"code": ".", "tasks": {"rl": {"roles": roles}}}))
    daemon = RealDaemon(tmp_path / "s")
    await daemon.start()
    monkeypatch.setenv("FFD_ADDRESS", daemon.address)

    async def cli(line: str, exit_code: int = 0) -> str:
        result = await anyio.to_thread.run_sync(lambda: run_ffd(*line.split(), merges_stderr=True))
        assert bool(result.returncode) == bool(exit_code), result.stdout
        return result.stdout

    async def quick(line: str) -> str:
        return (await anyio.to_thread.run_sync(CliRunner().invoke, main, line.split())).output

    try:
        async with daemon.client() as client:
            run = ffd.connect(daemon.address).submit("rl.json")
            for pipe in pipes:
                pipe.read_text()
            assert sorted((await quick("logs rl --role rollout")).splitlines()) == [
                f"rl#1:0 (rollout 0) | {REFUSED}",
                f"rl#1:1 (rollout 1) | {REFUSED}",
            ]
            assert await quick("logs rl/rl --role trainer --rank 0") == "saved True\n"
            assert await cli("exec rl -- cat rank") == "2"
            assert sorted((await cli("exec rl --role rollout --all -- cat rank")).splitlines()) == ["0: 0", "1: 1"]
            for options, rank in (
                ("", "2"),
                ("--rank 0", "0"),
                ("--role rollout --rank 1", "1"),
                ("--role trainer", "2"),
            ):
                await quick(f"cp rl/rl:rank {tmp_path}/copy --force {options}")
                assert (tmp_path / "copy").read_text() == rank
            stacks = await quick("stack rl")
            assert re.findall(r"Stacks of (\w+) in rl.1/rl", stacks) == ["rollout", "trainer"]
            assert "differ" not in stacks.partition("Stacks of trainer")[2]
            report = await client.stacks("rl", role="trainer")
            assert {member.replica for group in report.groups for member in group.members} == {2}
            for line, message in ERRORS.items():
                assert message in await quick(line), line
            await client.cancel("rl")
            await anyio.to_thread.run_sync(run.wait, 60)
    finally:
        daemon.stop()
