"""A real daemon with long-term storage."""

import hashlib
import json
from pathlib import Path

import aiohttp
import anyio
import anyio.lowlevel
from click.testing import CliRunner

from ffd.cli.main import main
from support.e2e.harness import RealDaemon
from support.servers.lifecycle import free_ports

SECRET = "s3cr3t-value"


class Site:
    def __init__(self, directory: Path) -> None:
        self.directory, (self.port,) = directory, free_ports(1)
        (directory / "secrets/api").mkdir(parents=True, mode=0o700)
        (directory / "secrets/api/key").write_text(SECRET)
        (directory / "secrets/api/key").chmod(0o600)
        (directory / "tokens.toml").write_text("".join(map(token_entry, ("lab", "other"))))
        (directory / "tokens.toml").chmod(0o600)
        self.daemon = RealDaemon(directory / "state", "--config", str(directory / "ffd.toml"))

    async def start(self, tables: str = "") -> None:
        (self.directory / "ffd.toml").write_text(
            f'[daemon]\nhttp = ["http://127.0.0.1:{self.port}"]\ntokens_file = "{self.directory}/tokens.toml"\n'
            f'[local]\nsecrets_dir = "{self.directory}/secrets"\n'
            f'[cold_logs]\nstore = "blobs"\ninterval_ms = 50\n{tables}'
        )
        await self.daemon.start()

    async def ffd(self, *arguments: str, user: str = "lab", code: int = 0):
        env = {"FFD_ADDRESS": self.daemon.address, "FFD_TOKEN": f"token-of-{user}", "FFD_PROJECT": user}
        result = await anyio.to_thread.run_sync(lambda: CliRunner().invoke(main, arguments, env=env))
        assert result.exit_code == code, (result.stderr, result.exception)
        return result

    async def log_events(self, last_event_id: str = "") -> list[tuple[str, list[dict]]]:
        """Return the ID and lines of each server-sent event of the workflow's log."""
        headers = {
            "Authorization": "Bearer token-of-lab",
            "Accept": "text/event-stream",
            "Last-Event-ID": last_event_id,
        }
        url = f"http://127.0.0.1:{self.port}/api/v1/workflows/talk.1/logs?follow=false"
        async with aiohttp.ClientSession() as session, session.get(url, headers=headers) as response:
            blocks = (await response.text()).split("\n\n")
        events = [dict(line.split(": ", 1) for line in block.split("\n")) for block in blocks if "event: log" in block]
        return [(event["id"], json.loads(event["data"])["lines"]) for event in events]

    def files(self, pattern: str) -> list[Path]:
        return list(self.daemon.state.glob(pattern))


def token_entry(user: str) -> str:
    digest = hashlib.sha256(f"token-of-{user}".encode()).hexdigest()
    return f'[[token]]\nname = "{user}"\nsha256 = "{digest}"\nprojects = ["{user}"]\n'
