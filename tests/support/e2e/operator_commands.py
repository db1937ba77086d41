"""Configure daemons and run commands as an operator would."""

import os
from pathlib import Path

import anyio

import ffd
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd


def command(directory: Path, *args: str) -> tuple[int, str]:
    env = {**os.environ, "FFD_STATE": str(directory / "state"), "FFD_CONFIG": str(directory / "ffd.toml")}
    process = run_ffd(*args, env=env)
    return process.returncode, process.stdout + process.stderr


def configure(directory: Path, store: str, dsn: str) -> RealDaemon:
    text = f'daemon.store = "{store}"\ndaemon.lease_ttl_ms = "1m"\npostgres.dsn = "{dsn}"\n'
    (directory / "ffd.toml").write_text(text + "local.allow_shared_store = true\n")
    return RealDaemon(directory / "state", "--config", str(directory / "ffd.toml"))


def echo(daemon: RealDaemon, word: str) -> str:
    """Start the daemon, run a workflow that outputs `word`, stop the daemon and return the actual output."""
    anyio.run(daemon.start)
    task = {"run": f'echo word={word} > "$FFD_OUTPUT"', "outputs": {"word": "string"}}
    run = ffd.connect(daemon.address).submit({"name": "job", "tasks": {"t": task}})
    run.wait(check=True)
    output = run["t"].outputs["word"]
    assert daemon.stop() == 0
    return output
