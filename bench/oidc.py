"""Compare the daemon's CPU time for a repeated call with a single sign-on token and with a static token.

Batches of `list` calls with each token alternate on one daemon, and the median batch counts. Both users have the same
role. The tokens are signed with RSA and have the sizes that Keycloak produces for 2, 120 and 200 groups.
"""

import json
import statistics
import threading
import time
import uuid
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import anyio
import jwt
from cryptography.hazmat.primitives.asymmetric import rsa

from bench.daemon import Daemon, scratch
from bench.table import show, verdict
from ffd.client.client import Client
from ffd.plugins.auth.tokens import add_token
from ffd.sdk.http.http1 import Http

ROUNDS, CALLS = 201, 15
GROUP_COUNTS = (2, 120, 200)
SETTINGS = """
[daemon]
tokens_file = "{tokens}"
runtime = "virtual"
[[oidc.issuers]]
issuer = "{issuer}"
audience = "ffd"
client_id = "ffd-cli"
[[oidc.bindings]]
group = "team"
project = "team"
role = "write"
"""


class Issuer(HTTPServer):
    """An identity provider that answers every request with both its discovery document and its key."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.key = rsa.generate_private_key(65_537, 2_048)

    def token(self, group_count: int) -> str:
        groups = ["team", *(str(uuid.uuid4()) for _ in range(group_count - 1))]
        claims = {"iss": self.url, "aud": "ffd", "sub": str(uuid.uuid4()), "exp": int(time.time()) + 3_600}
        return jwt.encode({**claims, "groups": groups, "other_claims": "x" * 550}, jwt.Key.load(self.key, "RS256"))


class Handler(BaseHTTPRequestHandler):
    server: Issuer

    def do_GET(self) -> None:
        key = jwt.algorithms.RSAAlgorithm.to_jwk(self.server.key.public_key(), as_dict=True)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"issuer": self.server.url, "jwks_uri": self.server.url, "keys": [key]}).encode())

    def log_message(self, *args: object) -> None:
        pass


def cpu_us(daemon: Daemon) -> float:
    """Return the CPU time of the daemon's threads. `Daemon.cpu_s` counts in ticks, which are too coarse here."""
    threads = Path(f"/proc/{daemon.process.pid}/task").iterdir()
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1000


async def over_http(http: Http) -> None:
    answer = await http.ask("GET", "/api/v1/workflows")
    assert answer.status == 200, answer


async def compare(daemon: Daemon, calls: list[Callable[[], Awaitable[object]]]) -> list[float]:
    """Return the daemon's median CPU time for each kind of call, in microseconds."""
    samples: list[list[float]] = [[] for _ in calls]
    for _ in range(ROUNDS):
        for call, times in zip(calls, samples, strict=True):
            before = cpu_us(daemon)
            for _ in range(CALLS):
                await call()
            times.append((cpu_us(daemon) - before) / CALLS)
    return [statistics.median(times) for times in samples]


async def measure(state: Path, issuer: Issuer) -> None:
    tokens = [add_token(state / "tokens.toml", "static", ["team"], False), *map(issuer.token, GROUP_COUNTS)]
    (state / "ffd.toml").write_text(SETTINGS.format(tokens=state / "tokens.toml", issuer=issuer.url))
    daemon, rows = Daemon(state, "--config", str(state / "ffd.toml")), []
    async with AsyncExitStack() as stack:
        stack.callback(daemon.stop)
        await daemon.start()
        clients = [await stack.enter_async_context(await Client.connect(daemon.address, token=each)) for each in tokens]
        await clients[0].submit(b"tasks: {a: {run: echo}}", project="team")
        async with daemon.client() as admin:  # so that every call must also look up its groups' stored roles
            await admin.grant_role("group:sso:other", "read", "other")
        pools = [Http(daemon.address, token) for token in tokens]
        for pool in pools:
            stack.callback(pool.cut)
        protocols = {"gRPC": [client.list for client in clients], "HTTP": [partial(over_http, each) for each in pools]}
        for protocol, calls in protocols.items():
            static_us, *others_us = await compare(daemon, calls)
            rows.append((f"{protocol}, static token", f"{static_us:.0f} us", "baseline"))
            for token, each_us in zip(tokens[1:], others_us, strict=True):
                ratio = each_us / static_us
                remark = f"{ratio:.2f} times: {verdict(ratio, 1.1, 1, less=True)}"
                rows.append((f"{protocol}, OIDC token of {len(token) / 1000:.1f} KB", f"{each_us:.0f} us", remark))
    show(rows)


def main() -> None:
    with scratch() as directory, Issuer() as issuer:
        threading.Thread(target=issuer.serve_forever, daemon=True).start()
        try:
            anyio.run(measure, Path(directory), issuer)
        finally:
            issuer.shutdown()
