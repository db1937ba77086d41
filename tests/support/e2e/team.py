"""A real daemon that a small team shares, and the command lines of its users."""

import json
import os
import subprocess
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import anyio

from ffd.plugins.auth.tokens import add_token
from ffd.testing.ports import free_ports
from support.e2e.harness import RealDaemon
from support.forked_cli import run_ffd


class User:
    """One user's terminal. Commands start in `directory`."""

    def __init__(self, env: Mapping[str, str], directory: Path) -> None:
        self.env = dict(env)
        self.directory = directory
        directory.mkdir(parents=True, exist_ok=True)

    def at(self, directory: Path, **variables: str) -> User:
        return User(self.env | variables, directory)

    def write(self, files: Mapping[str, str]) -> None:
        for name, text in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(text)

    def __call__(self, *arguments: object, code: int | None = 0) -> subprocess.CompletedProcess[str]:
        result = run_ffd(*arguments, env=self.env, cwd=self.directory)
        assert code in (None, result.returncode), result.stdout + result.stderr
        assert "Traceback" not in result.stderr, result.stderr
        return result

    def run(self, *arguments: object) -> dict[str, Any]:
        """Run a workflow that must succeed. Return its page, with what the command has `said`."""
        result = self("run", "-o", "json", "--progress", "plain", *arguments)
        return {**json.loads(result.stdout), "said": result.stderr}

    def refused(self, *arguments: object) -> str:
        """Submit what the daemon must refuse, and return the error."""
        return self("submit", *arguments, code=7).stderr

    def tasks(self, ref: str) -> dict[str, dict[str, Any]]:
        return {task["name"]: task for task in json.loads(self("describe", ref, "-o", "json").stdout)["tasks"]}


@contextmanager
def team_daemon(home: Path, settings: str = "", colleagues: Iterable[str] = ()) -> Iterator[dict[str, User]]:
    """Run a daemon, and yield its users.

    `owner` is the daemon's own user, whose files it sees. The others connect over TCP: `ana` and `bo` can write in the
    project `a`, `reader` can read there, `both` can write in `a` and `b`, and `outsider` only in `b`. The
    `colleagues` are further users who can write in `a`.
    """
    roles = {"ana": ["a"], "bo": ["a"], "reader": ["a"], "both": ["a", "b"], "outsider": ["b"]}
    roles |= {name: ["a"] for name in colleagues}
    tokens = {
        name: add_token(home / "tokens.toml", name, projects, False, ["read"] if name == "reader" else [])
        for name, projects in roles.items()
    }
    (home / "ffd.toml").write_text(f'daemon.tokens_file = "{home}/tokens.toml"\n{settings}')
    address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    daemon = RealDaemon(home / "d", "--config", str(home / "ffd.toml"), "--listen", address)
    env = {name: value for name, value in os.environ.items() if not name.startswith("FFD_")}
    env["XDG_CONFIG_HOME"] = str(home)
    users = {"owner": User(env | {"FFD_ADDRESS": daemon.address, "FFD_PROJECT": "a"}, home / "owner")}
    for name, token in tokens.items():
        connection = {"FFD_ADDRESS": address, "FFD_TOKEN": token, "FFD_PROJECT": roles[name][-1]}
        users[name] = User(env | connection, home / name)
    anyio.run(daemon.start)
    try:
        yield users
    finally:
        daemon.stop()
