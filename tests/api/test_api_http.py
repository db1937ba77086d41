"""HTTP over a real socket: the route table, problems, hosts and origins."""

from __future__ import annotations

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
from http_api import YAML, W, http
from multidict import CIMultiDict
from scripted import HELLO, ScriptedEngine

from ffd.api.authz import REQUIRED_PERMISSIONS
from ffd.api.http.openapi import describe
from ffd.api.http.routes import ROUTES
from ffd.api.limits import ApiLimits
from ffd.core.commands import Cordon, Drain, Uncordon
from ffd.core.model import AttemptId
from ffd.core.pages import DaemonPage
from ffd.errors import Refusal, Unavailable
from ffd.plugins.ports import Principal

pytestmark = pytest.mark.anyio


# ---------------------------------------------------------------------------------------------------------- workflows


async def test_submit_as_yaml_json_and_in_an_envelope(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        reply = await api.ask("POST", W + "?project=a/b&priority=7", 201, data=HELLO, headers=YAML)
        assert (reply["handle"], reply["project"]) == ("hello.1", "a/b")
        assert api.headers["Location"] == "/api/v1/workflows/hello.1"
        document = {"name": "j", "tasks": {"a": {"run": "echo"}}}
        assert (await api.ask("POST", W, 201, json=document))["handle"] == "j.2"
        envelope = {"source": "params: {n: 1}\ntasks: {a: {run: echo}}", "params": {"n": 3}, "labels": {"x": "y"}}
        await api.ask("POST", W, 201, json=envelope)
        asked = api.found.engine.asked
        assert [command.priority for command in asked] == [7, None, None]  # type: ignore[union-attr]
        assert (asked[2].params, asked[2].labels) == ({"n": 3}, {"x": "y"})  # type: ignore[union-attr]
        assert (await api.ask("POST", W + "?dry_run=true", 200, data=HELLO, headers=YAML))["workflow"] == 0
        assert len(asked) == 3


async def test_an_idempotency_key_has_one_effect(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        headers = {**YAML, "Idempotency-Key": "k"}
        first = await api.ask("POST", W, 201, data=HELLO, headers=headers)
        again = await api.ask("POST", W, 200, data=HELLO, headers=headers)
        assert (again["workflow"], again["duplicate"]) == (first["workflow"], True)
        problem = await api.refused(409, "POST", W, data=HELLO + b"#", headers=headers)
        assert (problem["code"], problem["field"]) == ("conflict", "key")


async def test_faults_of_a_document_are_in_the_problem(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        source = b"tasks:\n  a: {runn: echo}\n  b: {run: echo, needs: [c]}\n"
        problem = await api.refused(422, "POST", W + "?filename=x.yaml", data=source, headers=YAML)
        assert (problem["line"], problem["code"]) == (2, "invalid")
        assert problem["column"] > 0 and problem["path"].startswith("tasks.a") and problem["hint"]
        assert {2, 3} <= {fault["line"] for fault in problem["faults"]}
        assert problem["detail"].startswith("x.yaml:2:")
        await api.refused(422, "POST", W, data=b"{", headers={"Content-Type": "application/json"})
        await api.refused(422, "POST", W, data=b"\xff\xfe", headers=YAML)


async def test_pages_and_their_next(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        engine = api.found.engine
        for number in range(5):
            engine.add(f"w{number}", state="failed" if number % 2 else "running")
        first = await api.ask("GET", W + "?limit=3")
        last = await api.ask("GET", f"{W}?limit=3&before={first['next']}")
        assert (await api.refused(400, "GET", f"{W}?before={1 << 63}"))["field"] == "query"
        assert [page["id"] for page in first["workflows"] + last["workflows"]] == [5, 4, 3, 2, 1]
        assert last["next"] is None
        both = await api.ask("GET", W + "?state=failed&state=running&limit=1")
        assert both["workflows"][0]["id"] == 5
        engine.add_task(1, "a", items=3)
        engine.add_task(1, "b")
        tasks = await api.ask("GET", W + "/w0/tasks?limit=1")
        assert ([page["name"] for page in tasks["tasks"]], tasks["next"]) == (["a"], "a")
        items = await api.ask("GET", W + "/w0.1/tasks/a/items?limit=2&after=0")
        assert ([page["item"] for page in items["items"]], items["next"]) == ([1, 2], 2)
        assert (await api.ask("GET", W + "/1"))["handle"] == "w0.1"
        assert (await api.ask("GET", W + "/1/spec"))["name"] == "w0"
        assert (await api.ask("GET", W + "/1/why?task=a&item=2"))["subject"] == "1/a[2]"
        for query in ("what_if=quota.gpus=%2B8&what_if=gpus=4", "what_if=quota.gpus=+8&what_if=gpus=4"):
            hints = (await api.ask("GET", W + f"/1/why?{query}"))["hints"]
            assert hints[:2] == ["quota.gpus=+8", "gpus=4"]
        engine.attempt_event("ItemAdmitted", AttemptId(1, "a", 0, 1))
        attempts = await api.ask("GET", W + "/1/tasks/a/attempts")
        assert attempts == {"attempts": [{"workflow": 1, "task": "a", "item": 0, "attempt": 1}]}


async def test_a_page_that_would_be_large_is_cut(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(reply_bytes=2_500)) as api:
        for number in range(5):
            api.found.engine.add(f"w{number}", params={"x": "y" * 1_000})
        page = await api.ask("GET", W)
        assert ([each["id"] for each in page["workflows"]], page["next"]) == ([5, 4], 4)


async def test_control(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.found.engine.add()
        for verb in ("cancel", "suspend", "resume", "retry"):
            assert (await api.ask("POST", f"{W}/hello.1:{verb}"))["handle"] == "hello.1"
        await api.ask("POST", W + "/1:cancel", json={"now": True})
        await api.ask("DELETE", W + "/1?now=true")
        await api.ask("POST", W + "/1:priority", json={"priority": 3})
        asked: Any = api.found.engine.asked
        kinds = [type(command).__name__ for command in asked]
        assert kinds == ["Cancel", "Suspend", "Resume", "Retry", "Cancel", "Cancel", "SetPriority"]
        assert [asked[place].now for place in (0, 4, 5)] == [False, True, True]


async def test_a_retry_with_a_mended_document(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.found.engine.add(state="failed")
        body = {"source": "tasks: {a: {run: 'true'}}", "may_lose": True}
        assert (await api.ask("POST", W + "/1:preview_retry"))["workflow"] == "hello.1"
        assert (await api.ask("POST", W + "/1:preview_retry", json=body))["again"][0]["task"] == "a"
        await api.ask("POST", W + "/1:retry", json=body)
        asked: Any = api.found.engine.asked
        assert [(command.mended.name, command.may_lose) for command in asked] == [("http", True)]
        assert (await api.refused(422, "POST", W + "/1:retry", json={"source": "tasks: {}"}))["faults"]


async def test_unknown_things_are_problems(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.found.engine.add()
        assert (await api.refused(404, "GET", W + "/nope"))["code"] == "not_found"
        assert (await api.refused(404, "GET", "/api/v9/workflows"))["code"] == "not_found"
        await api.refused(405, "PUT", W)
        assert set(api.headers["Allow"].split(",")) == {"GET", "HEAD", "POST"}
        assert (await api.refused(400, "GET", W + "?limitt=3"))["field"] == "query"
        assert (await api.refused(400, "GET", W + "?limit=many"))["field"] == "query"
        assert (await api.refused(400, "GET", W + "?limit=1&limit=2"))["field"] == "limit"
        assert (await api.refused(400, "GET", W + "?state=runing"))["field"] == "state"
        assert (await api.refused(400, "GET", W + "?limit=100000"))["field"] == "limits.page_count"
        assert (await api.refused(400, "GET", f"{W}?before={1 << 63}"))["field"] == "query"  # SQLite knows 64 bits
        assert (await api.refused(404, "GET", W + "/1/tasks/nope/items"))["field"] == "task"


async def test_a_misfit_is_told_in_words(tmp_path: Path) -> None:
    async with http(tmp_path) as api:

        async def told(path: str, **body: Any) -> str:
            problem = await api.refused(400, "POST" if body else "GET", path, **({"json": body} if body else {}))
            return f"{problem['detail']}; {problem.get('hint', '')}"

        text = HELLO.decode()
        assert await told(W + "?limitt=3") == "unknown field `limitt` in the query; did you mean `limit`?"
        assert await told(W + "?limit=many") == "limit: expected a whole number, got a text; "
        assert await told(W, source=text, parms={}) == "unknown field `parms` in the body; did you mean `params`?"
        assert await told(W, source=text, labels={"by": 1}) == "labels[...]: expected a text, got a whole number; "
        assert await told(W, source=text, priority="x") == "priority: expected a whole number or null, got a text; "
        assert await told(W, source={"tasks": {}}) == "source: expected a text, got an object; "
        assert (await told(W + "/1:priority", why="")).startswith("unknown field `why` in the body; known fields: ")


@pytest.mark.parametrize("body", [b"{", b"[]", b'{"now": 3}', b'{"noww": true}', b"\xff", b"[" * 100_000])
async def test_a_wrong_body_is_a_problem(tmp_path: Path, body: bytes) -> None:
    async with http(tmp_path) as api:
        api.found.engine.add()
        headers = {"Content-Type": "application/json"}
        assert (await api.refused(400, "POST", W + "/1:cancel", data=body, headers=headers))["field"] == "body"
        assert api.found.engine.asked == []


async def test_only_json_and_documents_are_read(tmp_path: Path) -> None:
    """What a web page can send without asking first (forms, plain text) is never read."""
    async with http(tmp_path) as api:
        api.found.engine.add()
        for kind in ("text/plain", "application/x-www-form-urlencoded", "multipart/form-data"):
            headers = {"Content-Type": kind}
            await api.refused(415, "POST", W + "/1:cancel", data=b"{}", headers=headers)
            await api.refused(415, "POST", W, data=HELLO, headers=headers)
        squeezed = {**YAML, "Content-Encoding": "deflate"}
        for data in (zlib.compress(HELLO), HELLO):
            await api.refused(415, "POST", W, data=data, headers=squeezed)
        assert api.found.engine.asked == []


async def test_bodies_are_limited_by_name(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(document_bytes=1_000, message_bytes=100)) as api:
        api.found.engine.add()
        large = b"x" * 2_000

        async def chunks() -> AsyncIterator[bytes]:
            for _ in range(20):
                yield b"x" * 100

        for data in (large, chunks()):
            problem = await api.refused(413, "POST", W, data=data, headers=YAML)
            assert problem["field"] == "limits.document_bytes"
        headers = {"Content-Type": "application/json"}
        for data in (b"x" * 101, chunks()):
            problem = await api.refused(413, "POST", W + "/1:cancel", data=data, headers=headers)
            assert problem["field"] == "limits.message_bytes"


async def test_errors_of_the_engine_are_problems(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(request_ms=20)) as api:
        engine = api.found.engine
        engine.add()
        engine.fail = Unavailable("standing by", hint="grpc://leader:1")
        problem = await api.refused(503, "GET", W)
        assert (problem["hint"], api.headers["Retry-After"]) == ("grpc://leader:1", "1")
        engine.fail = Refusal("full", code="storage_full")
        await api.refused(507, "GET", W)
        engine.fail, engine.hold = None, anyio.Event()
        assert "limits.request_ms" in (await api.refused(503, "POST", W + "/1:suspend"))["detail"]

        async def never_done() -> AsyncIterator[bytes]:
            yield b"tasks:"
            await anyio.sleep_forever()

        assert "limits.request_ms" in (await api.refused(503, "POST", W, data=never_done(), headers=YAML))["detail"]


async def test_a_bug_of_ours_is_a_problem(tmp_path: Path) -> None:
    class Broken(ScriptedEngine):
        async def status(self) -> DaemonPage:
            raise KeyError("secret")

    async with http(tmp_path, engine=Broken(tmp_path)) as api:
        problem = await api.refused(500, "GET", "/api/v1/status")
        assert problem["code"] == "internal" and "secret" not in str(problem)


async def test_what_is_not_http_shows_no_traceback(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> None:
    async with http(tmp_path) as api:
        port = int(api.found.http.rpartition(":")[2])
        for bad in (b"GET / HTTP/1.1\r\nX: \x00\r\n\r\n", b"\x16\x03\x01 hello\r\n\r\n"):
            async with await anyio.connect_tcp("127.0.0.1", port) as connection:
                await connection.send(bad)
                answer = await connection.receive()
                assert b" 400 " in answer and b"application/problem+json" in answer and b"Server: ffd" in answer
        await api.ask("GET", "/healthz")
    assert "Traceback" not in caplog.text


@pytest.mark.parametrize("name", ["Authorization", "Idempotency-Key", "Last-Event-ID"])
async def test_a_header_that_is_not_utf_8_is_refused_by_name(tmp_path: Path, name: str) -> None:
    """It came through as text that cannot be encoded, and as a key it ended the daemon's reign."""
    async with http(tmp_path) as api:
        port = int(api.found.http.rpartition(":")[2])
        async with await anyio.connect_tcp("127.0.0.1", port) as connection:
            await connection.send(f"GET {W} HTTP/1.1\r\nHost: localhost\r\n{name}: a".encode() + b"\xff\r\n\r\n")
            reply = await connection.receive()
        assert reply.startswith(b"HTTP/1.1 400") and f"{name} is not UTF-8".encode() in reply


async def test_a_connection_too_many_is_told_so(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(connections_count=1)) as api:
        await api.ask("GET", "/healthz")  # and its connection is kept
        async with aiohttp.ClientSession() as other, other.get(api.found.http + "/healthz") as reply:
            assert (reply.status, (await reply.json())["field"]) == (429, "limits.connections_count")


async def test_connections_that_come_all_at_once_are_counted(tmp_path: Path) -> None:
    async with http(tmp_path, limits=ApiLimits(connections_count=5)) as api:
        port = int(api.found.http.rpartition(":")[2])
        with ExitStack() as stack:  # connected before the server's loop runs once
            connections = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(20)]

            def answers() -> list[bytes]:
                for connection in connections:
                    connection.sendall(b"GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n")
                return [connection.recv(12)[-3:] for connection in connections]

            codes = await anyio.to_thread.run_sync(answers)
        assert (codes.count(b"200"), codes.count(b"429")) == (5, 15)


# ------------------------------------------------------------------------------------------------------ who may call


async def test_only_our_own_names_are_answered(tmp_path: Path) -> None:
    """DNS rebinding: a page of evil.example that resolves to 127.0.0.1 sends its own name as Host."""
    async with http(tmp_path, allowed_hosts=("ffd.example",)) as api:
        for host in ("evil.example", "evil.example:80", "", "localhost.evil.example", "a:b:c"):
            problem = await api.refused(403, "GET", "/healthz", headers={"Host": host})
            assert problem["field"] == "Host"
        for host in ("localhost", "localhost:80", "127.0.0.1:1", "[::1]:80", "FFD.example", "10.1.2.3"):
            await api.ask("GET", "/healthz", headers={"Host": host})
        twice = CIMultiDict([("Host", "localhost"), ("Host", "evil.example")])
        assert (await api.refused(403, "GET", "/healthz", headers=twice))["field"] == "Host"


async def test_other_origins_are_refused(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        own = api.found.http
        await api.ask("GET", W, headers={"Origin": own})
        for origin in ("https://evil.example", "null", "http://127.0.0.1:1", own + ".evil.example"):
            assert (await api.refused(403, "GET", W, headers={"Origin": origin}))["field"] == "Origin"


async def test_every_route_asks_for_its_permission(tmp_path: Path) -> None:
    nobody = Nobody()
    async with http(tmp_path, auth=nobody) as api:
        for route in ROUTES:
            path = route.path.replace("{id:.+}", "a.1/t").replace("{id}", "a.1").replace("{task}", "t")
            status = 200 if REQUIRED_PERMISSIONS[route.verb] == "public" else 401
            await api.ask(route.method, path, status)
            if status == 401:
                assert api.headers["WWW-Authenticate"] == "Bearer"
        assert api.found.engine.asked == []


class Nobody:
    """Knows nobody."""

    async def authenticate(self, token: str, peer: str) -> Principal:
        raise Refusal("who are you?", code="unauthenticated")


async def test_metrics_of_a_task_come_with_its_token(tmp_path: Path) -> None:
    attempt = AttemptId(1, "train", 0, 2)
    async with http(tmp_path) as api:
        headers = {"Authorization": f"Bearer {api.found.task_token(attempt)}"}
        body = {"rank": 2, "step": 5, "total": 9, "metrics": {"loss": 0.5}, "status": "ok"}
        await api.ask("POST", "/v1/metrics", 204, json=body, headers=headers)
        assert api.found.engine.told == [(attempt, 2, {"loss": 0.5, "status": "ok", "step": 5, "total": 9})]
        assert (await api.refused(403, "GET", W, headers=headers))["code"] == "forbidden"
        await api.refused(401, "POST", "/v1/metrics", json=body)
        api.found.engine.superseded.add(attempt)
        assert (await api.refused(409, "POST", "/v1/metrics", json=body, headers=headers))["code"] == "superseded"


# ------------------------------------------------------------------------------------------------------ the daemon


async def test_what_the_daemon_says_of_itself(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        assert await api.ask("GET", "/healthz") == {"status": "ok"}
        assert api.headers["Server"] == "ffd"  # and not which versions of what
        assert await api.ask("HEAD", "/healthz") is None
        assert await api.ask("GET", "/readyz") == {"status": "ready"}
        assert await api.ask("GET", "/metrics") == b"ffd_up 1\n"
        assert (await api.ask("GET", "/api/v1/nodes"))["nodes"][0]["name"] == "n1"
        assert len((await api.ask("GET", "/api/v1/queue"))["queue"]) == 2
        assert (await api.ask("GET", "/api/v1/status"))["role"] == "leader"
        schema = await api.ask("GET", "/schema/v1.json")
        jsonschema.Draft7Validator.check_schema(schema)
        for page in (DaemonPage(version="0", role="standby"), DaemonPage(version="0", role="leader", degraded="full")):
            api.found.engine.page = page
            await api.ask("GET", "/healthz")
            assert "not ready" in (await api.refused(503, "GET", "/readyz"))["detail"]


async def test_nodes_are_shown_and_marked(tmp_path: Path) -> None:
    nodes = "/api/v1/nodes"
    async with http(tmp_path) as api:
        assert (await api.ask("GET", nodes))["next"] is None
        assert (await api.ask("GET", nodes + "?after=n1"))["nodes"] == []
        assert len((await api.ask("GET", nodes + "/n1"))["holds"]) == 3
        assert (await api.ask("GET", "/api/v1/gpus"))["gpus"][0]["model"] == "H100"
        marked = {"nodes": ["n7"], "stopping_count": 0, "duplicate": False, "closed": {}}
        assert await api.ask("POST", nodes + "/n7:cordon", json={"why": "disk"}) == marked
        assert await api.ask("POST", nodes + "/n7:uncordon") == marked
        reply = await api.ask("POST", nodes + ":drain", json={"nodes": ["n1", "n2"], "grace_ms": 5})
        assert reply == {"marked": {**marked, "nodes": ["n1", "n2"], "stopping_count": 3}, "preview": None}
        await api.ask("POST", nodes + ":cordon", json={"labels": {"rack": "r7"}})
        cordon, uncordon, drain, rack = api.found.engine.asked
        assert (type(cordon), cordon.nodes, cordon.why, cordon.project) == (Cordon, ("n7",), "disk", "")
        assert type(uncordon) is Uncordon
        assert (type(drain), drain.grace_ms) == (Drain, 5)
        assert (rack.nodes, rack.labels) == ((), {"rack": "r7"})
        reply = await api.ask("POST", nodes + "/n1:drain", json={"preview": True, "grace_ms": 9})
        assert (reply["marked"], reply["preview"]["stops"][0]["grace_ms"]) == (None, 9)
        assert len(api.found.engine.asked) == 4, "a preview asks for no change"
        for grace_ms in (-1, 1 << 62):
            problem = await api.refused(400, "POST", nodes + "/n1:drain", json={"grace_ms": grace_ms})
            assert problem["field"] == "grace_ms"
        labels = {f"k{number}": "v" for number in range(65)}
        problem = await api.refused(429, "POST", nodes + ":cordon", json={"labels": labels})
        assert problem["field"] == "limits.labels_count"


async def test_marking_a_node_is_idempotent_and_for_administrators(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        for is_again in (False, True):
            reply = await api.ask("POST", "/api/v1/nodes/n1:drain", headers={"Idempotency-Key": "k"})
            assert reply["marked"]["duplicate"] is is_again
        await api.refused(409, "POST", "/api/v1/nodes/n2:drain", headers={"Idempotency-Key": "k"})
        assert len(api.found.engine.asked) == 1
    async with http(tmp_path / "other", auth=Known(Principal("u", projects=("*",)))) as api:
        for verb in ("cordon", "uncordon", "drain"):
            assert (await api.refused(403, "POST", f"/api/v1/nodes/n1:{verb}"))["code"] == "forbidden"
        assert (await api.ask("GET", "/api/v1/nodes/n1"))["holds"]
        assert api.found.engine.asked == []


class Known:
    """Everybody is this principal."""

    def __init__(self, principal: Principal) -> None:
        self._principal = principal

    async def authenticate(self, token: str, peer: str) -> Principal:
        return self._principal


async def test_openapi_describes_every_route(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        described = await api.ask("GET", "/openapi.json")
    assert described == json.loads(json.dumps(describe(ROUTES)))
    operations = {(method, path) for path, methods in described["paths"].items() for method in methods}
    assert len(operations) == len(ROUTES)
    identities = [operation["operationId"] for methods in described["paths"].values() for operation in methods.values()]
    assert len(set(identities)) == len(identities)
    schemas = described["components"]["schemas"]
    text = json.dumps(described)
    for reference in {part.split('"')[0] for part in text.split("#/components/schemas/")[1:]}:
        assert reference in schemas
    submit = described["paths"][W]["post"]
    assert {"application/yaml", "application/json"} == set(submit["requestBody"]["content"])
    assert {"name": "Idempotency-Key", "in": "header", "schema": {"type": "string"}} in submit["parameters"]
    assert "security" not in described["paths"]["/healthz"]["get"]


async def test_replies_are_as_openapi_says(tmp_path: Path) -> None:
    async with http(tmp_path) as api:
        api.found.engine.add("a", state="running", params={"x": 1})
        api.found.engine.add_task(1, "t")
        api.found.engine.commit({"kind": "X", "workflow": 1})
        token = {"Authorization": f"Bearer {api.found.task_token(AttemptId(1, 't', 0, 1))}"}
        described = describe(ROUTES)
        for path, methods in described["paths"].items():
            for method, operation in methods.items():
                content = operation["responses"].get("200", {}).get("content", {})
                if method != "get" or "application/json" not in content:
                    continue
                known = path.replace("{id}", "team" if "tenants" in path else "a.1").replace("{task}", "t")
                found = await api.ask("GET", known + _options(path), headers=token if "/task/" in path else {})
                schema = {**content["application/json"]["schema"], "components": described["components"]}
                jsonschema.Draft202012Validator(schema).validate(found)


def _options(path: str) -> str:
    return "?task=t" if path.endswith("/logs") else ""
