"""A daemon in a thread, with the virtual runtime and the tokens `reader` and `writer`, and a plain HTTP client."""

import http.client
import json
import os
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from unittest import mock

import anyio.from_thread

from ffd.daemon import bootstrap
from ffd.host.config import settings
from ffd.plugins.auth.tokens import digest
from support.forked_cli import run_ffd

WAITS = {"name": "waits", "tasks": {"t": {"run": "a", "approve": ["user:writer"]}}}
ROLES = {"reader": '["read"]', "writer": '["read", "write"]'}


class Response(NamedTuple):
    status: int
    headers: Any
    body: bytes

    def json(self):
        return json.loads(self.body)


def request(port, path, method="GET", body=None, **headers):
    """Send a request to 127.0.0.1, exactly as given. An underscore in a header's name stands for a hyphen."""
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    if body is not None:
        body, headers["Content-Type"] = json.dumps(body), "application/json"
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
        connection.request(method, path, body, headers)
        response = connection.getresponse()
        return Response(response.status, response.headers, response.read())


class Daemon(NamedTuple):
    port: int
    socket: str

    @property
    def url(self):
        return f"http://127.0.0.1:{self.port}"

    def submit(self, document=WAITS):
        """Submit a workflow as the daemon's own user, and return its ID."""
        response = request(self.port, "/api/v1/workflows", "POST", document)
        assert response.status == 201, response.body
        return response.json()["workflow"]

    def ffd(self, *arguments, token=""):
        """Run a command as the daemon's own user, or with a token, and return what it prints."""
        address = f"grpc://127.0.0.1:{self.port}" if token else self.socket
        done = run_ffd(*arguments, "--address", address, env=os.environ | {"FFD_TOKEN": token})
        assert done.returncode == 0, done.stderr
        return done.stdout

    def state(self, workflow):
        return request(self.port, f"/api/v1/workflows/{workflow}").json()["state"]


def write_tokens(path):
    entries = (
        f'[[token]]\nname = "{name}"\nsha256 = "{digest(name)}"\nprojects = ["*"]\npermissions = {permissions}\n'
        for name, permissions in ROLES.items()
    )
    path.touch(0o600)
    path.write_text("".join(entries))
    return str(path)


@contextmanager
def running(tables=None, change=None, runs_schedules=False, **daemon):
    """Yield a `Daemon`. The keywords are settings of the `[daemon]` table, and `tables` are further tables.

    `change` and `runs_schedules` are as in `bootstrap.running`.

    So that one daemon serves the tests of both kinds, it accepts tokens, and also its own user without a token on its
    port, as a personal daemon does.
    """
    with TemporaryDirectory(prefix="ffd-") as state:
        socket = f"unix:{state}/s"
        daemon = {
            "state_dir": state, "listen": ["grpc://127.0.0.1:0", socket], "runtime": "virtual", "store": "memory",
            "tokens_file": write_tokens(Path(state, "tokens.toml")), **daemon,
        }  # fmt: skip
        built = settings.build({"daemon": daemon, "telemetry": {"log_level": "error"}, **(tables or {})}, "test")
        with (
            mock.patch.object(settings.Settings, "is_shared", return_value=False),
            anyio.from_thread.start_blocking_portal() as portal,
            portal.wrap_async_context_manager(
                bootstrap.running(built, change, runs_schedules=runs_schedules)
            ) as started,
        ):
            yield Daemon(int(started.address.rpartition(":")[2]), socket)
