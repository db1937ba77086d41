"""Tests for the HTTP API over a real socket: routes, error responses, and Host and Origin checks."""

import json
import socket
import zlib
from collections.abc import AsyncIterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import aiohttp
import anyio
import jsonschema
import pytest
from multidict import CIMultiDict
from support.api.http_api import YAML, W, http
from support.api.permission_table import records_of
from support.api.scripted import HELLO, ScriptedEngine

from ffd.api.auth.authz import REQUIRED_PERMISSIONS
from ffd.api.http.openapi import describe
from ffd.api.http.routes import ROUTES
from ffd.api.limits import ApiLimits
from ffd.core.commands import Cordon, Drain, Uncordon
from ffd.core.model import AttemptId
from ffd.core.pages import DaemonPage
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import Principal

pytestmark = [pytest.mark.anyio, pytest.mark.process]


# ---------------------------------------------------------------------------------------------------------- workflows


async def test_submit_as_yaml_json_and_in_an_envelope(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        reply = await api.request("POST", W + "?project=a/b&priority=7", 201, data=HELLO, headers=YAML)
        assert (reply["handle"], reply["project"]) == ("hello.1", "a/b")
        assert api.headers["Location"] == "/api/v1/workflows/hello.1"
        document = {"name": "j", "tasks": {"a": {"run": "echo"}}}
        assert (await api.request("POST", W, 201, json=document))["handle"] == "j.2"
        envelope = {"source": "params: {n: 1}\ntasks: {a: {run: echo}}", "params": {"n": 3}, "labels": {"x": "y"}}
        await api.request("POST", W, 201, json=envelope)
        commands = api.daemon.engine.commands
        assert [command.priority for command in commands] == [7, None, None]  # type: ignore[union-attr]
        assert (commands[2].params, commands[2].labels) == ({"n": 3}, {"x": "y"})  # type: ignore[union-attr]
        assert (await api.request("POST", W + "?dry_run=true", 200, data=HELLO, headers=YAML))["workflow"] == 0
        assert len(commands) == 3


@pytest.mark.safety
async def test_idempotency_key_deduplicates_submissions(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        headers = {**YAML, "Idempotency-Key": "k"}
        first = await api.request("POST", W, 201, data=HELLO, headers=headers)
        again = await api.request("POST", W, 200, data=HELLO, headers=headers)
        assert (again["workflow"], again["duplicate"]) == (first["workflow"], True)
        problem = await api.expect_error(409, "POST", W, data=HELLO + b"#", headers=headers)
        assert (problem["code"], problem["field"]) == ("conflict", "key")


async def test_error_response_lists_workflow_file_errors(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        source = b"tasks:\n  a: {runn: echo}\n  b: {run: echo, needs: [c]}\n"
        problem = await api.expect_error(422, "POST", W + "?filename=x.yaml", data=source, headers=YAML)
        assert (problem["line"], problem["code"]) == (2, "invalid")
        assert problem["column"] > 0 and problem["path"].startswith("tasks.a") and problem["hint"]
        assert {2, 3} <= {error["line"] for error in problem["faults"]}
        assert problem["detail"].startswith("x.yaml:2:")
        await api.expect_error(422, "POST", W, data=b"{", headers={"Content-Type": "application/json"})
        await api.expect_error(422, "POST", W, data=b"\xff\xfe", headers=YAML)


async def test_queries_and_pagination(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        engine = api.daemon.engine
        for number in range(5):
            engine.add(f"w{number}", state="failed" if number % 2 else "running")
        first = await api.request("GET", W + "?limit=3")
        last = await api.request("GET", f"{W}?limit=3&before={first['next']}")
        assert (await api.expect_error(400, "GET", f"{W}?before={1 << 63}"))["field"] == "query"
        assert [page["id"] for page in first["workflows"] + last["workflows"]] == [5, 4, 3, 2, 1]
        assert last["next"] is None
        both = await api.request("GET", W + "?state=failed&state=running&limit=1")
        assert both["workflows"][0]["id"] == 5
        engine.add_task(1, "a", items=3)
        engine.add_task(1, "b")
        tasks = await api.request("GET", W + "/w0/tasks?limit=1")
        assert ([page["name"] for page in tasks["tasks"]], tasks["next"]) == (["a"], "a")
        items = await api.request("GET", W + "/w0.1/tasks/a/items?limit=2&after=0")
        assert ([page["item"] for page in items["items"]], items["next"]) == ([1, 2], 2)
        assert (await api.request("GET", W + "/1"))["handle"] == "w0.1"
        assert (await api.request("GET", W + "/1/spec"))["name"] == "w0"
        assert (await api.request("GET", W + "/1/why?task=a&item=2"))["subject"] == "1/a[2]"
        for query in ("what_if=quota.gpus=%2B8&what_if=gpus=4", "what_if=quota.gpus=+8&what_if=gpus=4"):
            hints = (await api.request("GET", W + f"/1/why?{query}"))["hints"]
            assert hints[:2] == ["quota.gpus=+8", "gpus=4"]
        engine.attempt_event("ItemAdmitted", AttemptId(1, "a", 0, 1))
        attempts = await api.request("GET", W + "/1/tasks/a/attempts")
        assert attempts == {"attempts": [{"workflow": 1, "task": "a", "item": 0, "attempt": 1}]}


async def test_page_is_limited_by_reply_size(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(reply_bytes=2_500)) as api:
        for number in range(5):
            api.daemon.engine.add(f"w{number}", params={"x": "y" * 1_000})
        page = await api.request("GET", W)
        assert ([row["id"] for row in page["workflows"]], page["next"]) == ([5, 4], 4)


async def test_control_commands(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        for action in ("cancel", "suspend", "resume", "retry"):
            assert (await api.request("POST", f"{W}/hello.1:{action}"))["handle"] == "hello.1"
        await api.request("POST", W + "/1:cancel", json={"now": True})
        await api.request("DELETE", W + "/1?now=true")
        await api.request("POST", W + "/1:priority", json={"priority": 3})
        commands: Any = api.daemon.engine.commands
        kinds = [type(command).__name__ for command in commands]
        assert kinds == ["Cancel", "Suspend", "Resume", "Retry", "Cancel", "Cancel", "SetPriority"]
        assert [commands[index].now for index in (0, 4, 5)] == [False, True, True]


async def test_cancel_one_item_and_retry_one_task(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        await api.request("POST", W + "/1:cancel_item", json={"task": "t", "item": 3})
        await api.request("POST", W + "/1:retry", json={"task": "t", "may_lose": True, "keep_checkpoints": True})
        cancel, retry = api.daemon.engine.commands
        assert (type(cancel).__name__, cancel.task, cancel.item) == ("CancelItem", "t", 3)
        assert (retry.task, retry.may_lose, retry.keep_checkpoints) == ("t", True, True)


async def test_retry_with_an_updated_workflow_file(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add(state="failed")
        body = {"source": "tasks: {a: {run: 'true'}}", "may_lose": True}
        assert (await api.request("POST", W + "/1:preview_retry"))["workflow"] == "hello.1"
        assert (await api.request("POST", W + "/1:preview_retry", json=body))["again"][0]["task"] == "a"
        await api.request("POST", W + "/1:retry", json=body)
        commands: Any = api.daemon.engine.commands
        assert [(command.mended.name, command.may_lose) for command in commands] == [("http", True)]
        assert (await api.expect_error(422, "POST", W + "/1:retry", json={"source": "tasks: {}"}))["faults"]


async def test_unknown_resources_and_invalid_queries_are_rejected(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        assert (await api.expect_error(404, "GET", W + "/nope"))["code"] == "not_found"
        assert (await api.expect_error(404, "GET", "/api/v9/workflows"))["code"] == "not_found"
        await api.expect_error(405, "PUT", W)
        assert set(api.headers["Allow"].split(",")) == {"GET", "HEAD", "POST"}
        assert (await api.expect_error(400, "GET", W + "?limitt=3"))["field"] == "query"
        assert (await api.expect_error(400, "GET", W + "?limit=many"))["field"] == "query"
        assert (await api.expect_error(400, "GET", W + "?limit=1&limit=2"))["field"] == "limit"
        assert (await api.expect_error(400, "GET", W + "?state=runing"))["field"] == "state"
        assert (await api.expect_error(400, "GET", W + "?limit=100000"))["field"] == "limits.page_count"
        # SQLite integers are 64-bit
        assert (await api.expect_error(400, "GET", f"{W}?before={1 << 63}"))["field"] == "query"
        assert (await api.expect_error(404, "GET", W + "/1/tasks/nope/items"))["field"] == "task"


async def test_validation_errors_are_human_readable(tmp_path: Path) -> None:
    async with http(tmp_path) as api:

        async def error_text(path: str, **body: Any) -> str:
            problem = await api.expect_error(400, "POST" if body else "GET", path, **({"json": body} if body else {}))
            return f"{problem['detail']}; {problem.get('hint', '')}"

        text = HELLO.decode()
        assert await error_text(W + "?limitt=3") == "unknown field `limitt` in the query; did you mean `limit`?"
        assert await error_text(W + "?limit=many") == "limit: expected an integer, got a string; "
        assert await error_text(W, source=text, parms={}) == "unknown field `parms` in the body; did you mean `params`?"
        assert await error_text(W, source=text, labels={"by": 1}) == "labels[...]: expected a string, got an integer; "
        assert await error_text(W, source=text, priority="x") == "priority: expected an integer or null, got a string; "
        assert await error_text(W, source={"tasks": {}}) == "source: expected a string, got an object; "
        assert (await error_text(W + "/1:priority", why="")).startswith(
            "unknown field `why` in the body; known fields: "
        )


@pytest.mark.parametrize("body", [b"{", b"[]", b'{"now": 3}', b'{"noww": true}', b"\xff", b"[" * 100_000])
async def test_invalid_body_is_rejected(tmp_path: Path, body: bytes) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        headers = {"Content-Type": "application/json"}
        assert (await api.expect_error(400, "POST", W + "/1:cancel", data=body, headers=headers))["field"] == "body"
        assert api.daemon.engine.commands == []


async def test_only_uncompressed_json_and_yaml_bodies_are_accepted(tmp_path: Path) -> None:
    """Forms and plain text are rejected because a web page can send them without a CORS preflight request."""
    async with http(tmp_path) as api:
        api.daemon.engine.add()
        for kind in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data"):
            headers = {"Content-Type": kind}
            await api.expect_error(415, "POST", W + "/1:cancel", data=b"{}", headers=headers)
            await api.expect_error(415, "POST", W, data=HELLO, headers=headers)
        compressed = {**YAML, "Content-Encoding": "deflate"}
        for data in (zlib.compress(HELLO), HELLO):
            await api.expect_error(415, "POST", W, data=data, headers=compressed)
        assert api.daemon.engine.commands == []


async def test_oversized_body_error_names_the_limit(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(document_bytes=1_000, message_bytes=100)) as api:
        api.daemon.engine.add()
        large = b"x" * 2_000

        async def chunks() -> AsyncIterator[bytes]:
            for _ in range(20):
                yield b"x" * 100

        for data in (large, chunks()):
            problem = await api.expect_error(413, "POST", W, data=data, headers=YAML)
            assert problem["field"] == "limits.document_bytes"
        headers = {"Content-Type": "application/json"}
        for data in (b"x" * 101, chunks()):
            problem = await api.expect_error(413, "POST", W + "/1:cancel", data=data, headers=headers)
            assert problem["field"] == "limits.message_bytes"


async def test_engine_errors_map_to_http_statuses(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        engine = api.daemon.engine
        engine.add()
        engine.fail = Unavailable("standing by", hint="grpc://leader:1")
        problem = await api.expect_error(503, "GET", W)
        assert (problem["hint"], api.headers["Retry-After"]) == ("grpc://leader:1", "1")
        engine.fail = Refusal("full", code="storage_full")
        await api.expect_error(507, "GET", W)


async def test_a_slow_engine_or_upload_times_out(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(request_ms=20)) as api:
        api.daemon.engine.add()
        api.daemon.engine.hold = anyio.Event()
        assert "limits.request_ms" in (await api.expect_error(503, "POST", W + "/1:suspend"))["detail"]

        async def never_done() -> AsyncIterator[bytes]:
            yield b"tasks:"
            await anyio.sleep_forever()

        assert (
            "limits.request_ms" in (await api.expect_error(503, "POST", W, data=never_done(), headers=YAML))["detail"]
        )


async def test_internal_error_returns_500_without_details(tmp_path: Path) -> None:
    class Broken(ScriptedEngine):
        async def status(self) -> DaemonPage:
            raise KeyError("secret")

    async with http(tmp_path, engine=Broken(tmp_path)) as api:
        problem = await api.expect_error(500, "GET", "/api/v1/status")
        assert problem["code"] == "internal" and "secret" not in str(problem)


async def test_malformed_http_logs_no_traceback(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with http(tmp_path) as api:
        port = int(api.daemon.http.rpartition(":")[2])
        for bad in (b"GET / HTTP/1.1\r\nX: \x00\r\n\r\n", b"\x16\x03\x01 hello\r\n\r\n"):
            async with await anyio.connect_tcp("127.0.0.1", port) as connection:
                await connection.send(bad)
                answer = await connection.receive()
                assert b" 400 " in answer and b"application/problem+json" in answer and b"Server: ffd" in answer
        await api.request("GET", "/healthz")
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize("name", ["Authorization", "Idempotency-Key", "Last-Event-ID"])
async def test_non_utf8_header_error_names_the_header(tmp_path: Path, name: str) -> None:
    """Such a header cannot be encoded again, so storing it as an idempotency key would end the leader term."""
    async with http(tmp_path) as api:
        port = int(api.daemon.http.rpartition(":")[2])
        async with await anyio.connect_tcp("127.0.0.1", port) as connection:
            await connection.send(f"GET {W} HTTP/1.1\r\nHost: localhost\r\n{name}: a".encode() + b"\xff\r\n\r\n")
            reply = await connection.receive()
        assert reply.startswith(b"HTTP/1.1 400") and f"{name} header is not valid UTF-8".encode() in reply


async def test_connection_over_the_limit_gets_429(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(connections_count=1)) as api:
        await api.request("GET", "/healthz")  # this connection stays open
        async with aiohttp.ClientSession() as other, other.get(api.daemon.http + "/healthz") as reply:
            assert (reply.status, (await reply.json())["field"]) == (429, "limits.connections_count")


async def test_connection_limit_applies_to_simultaneous_connections(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(connections_count=5)) as api:
        port = int(api.daemon.http.rpartition(":")[2])
        with ExitStack() as stack:  # all sockets connect before the server's event loop runs
            connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(20)]

            def answers() -> list[bytes]:
                for connection in connections:
                    connection.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                return [connection.recv(12)[-3:] for connection in connections]

            codes = await anyio.to_thread.run_sync(answers)
        assert (codes.count(b"200"), codes.count(b"429")) == (5, 15)


# ------------------------------------------------------------------------------------------------------- access control


async def test_unknown_host_header_is_rejected(tmp_path: Path) -> None:
    """In a DNS rebinding attack, evil.example resolves to 127.0.0.1 but still appears in the Host header."""
    async with http(tmp_path, allowed_hosts=("ffd.example",)) as api:
        for host in ("evil.example", "evil.example:80", "", "localhost.evil.example", "a:b:c"):
            problem = await api.expect_error(403, "GET", "/healthz", headers={"Host": host})
            assert problem["field"] == "Host"
        for host in ("localhost", "localhost:80", "127.0.0.1:1", "[::1]:80", "FFD.example", "10.1.2.3"):
            await api.request("GET", "/healthz", headers={"Host": host})
        twice = CIMultiDict([("Host", "localhost"), ("Host", "evil.example")])
        assert (await api.expect_error(403, "GET", "/healthz", headers=twice))["field"] == "Host"


@pytest.mark.safety
async def test_a_header_without_a_valid_token_does_not_skip_the_host_check(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        for value, status in {
            "": 403,
            " ": 403,
            "Bearer": 401,
            "Bearer  ": 401,
            "Basic x": 401,
            "Bearer x": 401,
        }.items():
            await api.expect_error(status, "GET", W, headers={"Host": "evil.example", "Authorization": value})


async def test_cross_origin_requests_are_rejected(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        own = api.daemon.http
        await api.request("GET", W, headers={"Origin": own})
        for origin in ("https://evil.example", "null", "http://127.0.0.1:1", own + ".evil.example"):
            assert (await api.expect_error(403, "GET", W, headers={"Origin": origin}))["field"] == "Origin"


async def test_every_non_public_route_requires_authentication(tmp_path: Path) -> None:
    auth = RejectAllAuth()
    async with http(tmp_path, auth=auth, limits=ApiLimits(failed_logins_count=len(ROUTES))) as api:
        for route in ROUTES:
            path = route.path.replace("{id:.+}", "a.1/t").replace("{id}", "a.1").replace("{task}", "t")
            path = path.replace("{", "").replace("}", "")
            status = 200 if REQUIRED_PERMISSIONS[route.verb] == "public" else 401
            await api.request(route.method, path, status)
            if status == 401:
                assert api.headers["WWW-Authenticate"] == "Bearer"
        assert api.daemon.engine.commands == []


class RejectAllAuth:
    """An auth plugin that rejects every caller."""

    async def authenticate(self, token: str, peer: str) -> Principal:
        raise Refusal("unknown caller", code="unauthenticated")


@pytest.mark.safety
async def test_posting_task_metrics_requires_a_task_token(tmp_path: Path) -> None:
    attempt = AttemptId(1, "train", 0, 2)
    async with http(tmp_path) as api:
        headers = {"Authorization": f"Bearer {api.daemon.task_token(attempt)}"}
        body = {"rank": 2, "step": 5, "total": 9, "metrics": {"loss": 0.5}, "status": "ok"}
        await api.request("POST", "/v1/metrics", 204, json=body, headers=headers)
        assert api.daemon.engine.reports == [(attempt, 2, {"loss": 0.5, "status": "ok", "step": 5, "total": 9})]
        assert (await api.expect_error(403, "GET", W, headers=headers))["code"] == "forbidden"
        await api.expect_error(401, "POST", "/v1/metrics", json=body)
        api.daemon.engine.superseded.add(attempt)
        assert (await api.expect_error(409, "POST", "/v1/metrics", json=body, headers=headers))["code"] == "superseded"


# ------------------------------------------------------------------------------------------------------ the daemon


async def test_health_and_status_endpoints(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        assert await api.request("GET", "/healthz") == {"status": "ok"}
        assert api.headers["Server"] == "ffd"  # reveals no version numbers
        assert await api.request("HEAD", "/healthz") is None
        assert await api.request("GET", "/readyz") == {"status": "ready"}
        assert await api.request("GET", "/metrics") == b"ffd_up 1\n"
        assert (await api.request("GET", "/api/v1/nodes"))["nodes"][0]["name"] == "n1"
        assert len((await api.request("GET", "/api/v1/queue"))["queue"]) == 2
        assert (await api.request("GET", "/api/v1/status"))["role"] == "leader"
        schema = await api.request("GET", "/schema/v1.json")
        jsonschema.Draft7Validator.check_schema(schema)
        for page in (DaemonPage(version="0", role="standby"), DaemonPage(version="0", role="leader", degraded="full")):
            api.daemon.engine.page = page
            await api.request("GET", "/healthz")
            assert "not ready" in (await api.expect_error(503, "GET", "/readyz"))["detail"]
        for role, degraded, is_ready in (
            ("leader", "", True), ("standby", "", True), ("standby", "no store", False), ("leader", "full", True),
            ("starting", "", False), ("stopping", "", False),
        ):  # fmt: skip
            api.daemon.engine.page = DaemonPage(version="0", role=role, degraded=degraded)
            if is_ready:
                assert await api.request("GET", "/readyz?standby=true") == {"status": "ready"}
            else:
                await api.expect_error(503, "GET", "/readyz?standby=true")


async def test_list_cordon_and_drain_nodes(tmp_path: Path) -> None:
    nodes = "/api/v1/nodes"
    async with http(tmp_path) as api:
        assert (await api.request("GET", nodes))["next"] is None
        assert (await api.request("GET", nodes + "?after=n1"))["nodes"] == []
        assert len((await api.request("GET", nodes + "/n1"))["holds"]) == 3
        assert (await api.request("GET", "/api/v1/gpus"))["gpus"][0]["model"] == "H100"
        marked = {"nodes": ["n7"], "stopping_count": 0, "duplicate": False, "closed": {}}
        assert await api.request("POST", nodes + "/n7:cordon", json={"why": "disk"}) == marked
        assert await api.request("POST", nodes + "/n7:uncordon") == marked
        reply = await api.request("POST", nodes + ":drain", json={"nodes": ["n1", "n2"], "grace_ms": 5})
        assert reply == {"marked": {**marked, "nodes": ["n1", "n2"], "stopping_count": 3}, "preview": None}
        await api.request("POST", nodes + ":cordon", json={"labels": {"rack": "r7"}})
        cordon, uncordon, drain, rack = api.daemon.engine.commands
        assert (type(cordon), cordon.nodes, cordon.why, cordon.project) == (Cordon, ("n7",), "disk", "")
        assert type(uncordon) is Uncordon
        assert (type(drain), drain.grace_ms) == (Drain, 5)
        assert (rack.nodes, rack.labels) == ((), {"rack": "r7"})
        reply = await api.request("POST", nodes + "/n1:drain", json={"preview": True, "grace_ms": 9})
        assert (reply["marked"], reply["preview"]["stops"][0]["grace_ms"]) == (None, 9)
        assert len(api.daemon.engine.commands) == 4, "a preview sends no command"
        for grace_ms in (-1, 1 << 62):
            problem = await api.expect_error(400, "POST", nodes + "/n1:drain", json={"grace_ms": grace_ms})
            assert problem["field"] == "grace_ms"
        labels = {f"k{number}": "v" for number in range(65)}
        problem = await api.expect_error(429, "POST", nodes + ":cordon", json={"labels": labels})
        assert problem["field"] == "limits.labels_count"


@pytest.mark.safety
async def test_node_commands_are_idempotent_and_forbidden_to_regular_users(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        for is_duplicate in (False, True):
            reply = await api.request("POST", "/api/v1/nodes/n1:drain", headers={"Idempotency-Key": "k"})
            assert reply["marked"]["duplicate"] is is_duplicate
        await api.expect_error(409, "POST", "/api/v1/nodes/n2:drain", headers={"Idempotency-Key": "k"})
        assert len(api.daemon.engine.commands) == 1
    async with http(tmp_path / "other", auth=FixedAuth(Principal("u", projects=("*",)))) as api:
        for action in ("cordon", "uncordon", "drain"):
            assert (await api.expect_error(403, "POST", f"/api/v1/nodes/n1:{action}"))["code"] == "forbidden"
        assert (await api.request("GET", "/api/v1/nodes/n1"))["holds"]
        assert api.daemon.engine.commands == []


class FixedAuth:
    """An auth plugin that identifies every caller as the same principal."""

    def __init__(self, principal: Principal) -> None:
        self._principal = principal

    async def authenticate(self, token: str, peer: str) -> Principal:
        return self._principal


async def test_openapi_describes_every_route(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        openapi = await api.request("GET", "/openapi.json")
    assert openapi == json.loads(json.dumps(describe(ROUTES)))
    operations = {(method, path) for path, methods in openapi["paths"].items() for method in methods}
    assert len(operations) == len(ROUTES)
    operation_ids = [
        operation["operationId"] for methods in openapi["paths"].values() for operation in methods.values()
    ]
    assert len(set(operation_ids)) == len(operation_ids)
    schemas = openapi["components"]["schemas"]
    text = json.dumps(openapi)
    for reference in {part.split('"')[0] for part in text.split("#/components/schemas/")[1:]}:
        assert reference in schemas
    submit = openapi["paths"][W]["post"]
    assert {"application/yaml", "application/json"} == set(submit["requestBody"]["content"])
    assert {"name": "Idempotency-Key", "in": "header", "schema": {"type": "string"}} in submit["parameters"]
    assert "security" not in openapi["paths"]["/healthz"]["get"]


async def test_responses_match_the_openapi_schema(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.daemon.engine.add("a", state="running", params={"x": 1})
        api.daemon.engine.add_task(1, "t")
        api.daemon.engine.commit({"kind": "X", "workflow": 1})
        token = {"Authorization": f"Bearer {api.daemon.task_token(AttemptId(1, 't', 0, 1))}"}
        await api.daemon.engine.stored_records.write(records_of("default"))
        openapi = describe(ROUTES)
        for path, methods in openapi["paths"].items():
            for method, operation in methods.items():
                content = operation["responses"].get("200", {}).get("content", {})
                if method != "get" or "application/json" not in content or path.endswith("/files"):  # needs real files
                    continue
                name = "team" if "tenants" in path else "nightly" if "schedules" in path else "a.1"
                url = path.replace("{id}", name).replace("{other}", name).replace("{task}", "t")
                body = await api.request("GET", url + _required_query(path), headers=token if "/task/" in path else {})
                schema = {**content["application/json"]["schema"], "components": openapi["components"]}
                jsonschema.Draft202012Validator(schema).validate(body)


def _required_query(path: str) -> str:
    if "/logs" in path:
        return "?task=t&text=a" if path.endswith("search") else "?task=t"
    return {"can": "?verb=submit", "user": "?name=u"}.get(path.rpartition("/")[2], "")
