"""`ffd login`, token refresh and long-lived clients, against a real daemon and a fake issuer."""

import asyncio
import json
import stat
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest
from grpclib.client import Channel
from grpclib.const import Status
from grpclib.exceptions import GRPCError
from support.oidc.fake_issuer import WAIT_S, daemon_with, ffd, get
from support.oidc.login import ADDRESS, PROJECT, flow_of, log_in

from ffd import aio, connect
from ffd.client.client import Client
from ffd.core.pages import WorkflowPage
from ffd.errors import Refusal, Unavailable
from ffd.host.sdk_files import sdk_files
from ffd.portable.credentials import LoginFile, TokenSource
from ffd.proto.ffd.v1.workflows_grpc import WorkflowsStub
from ffd.proto.ffd.v1.workflows_pb2 import StoryRequest
from ffd.sdk.blob_store.client import BlobClient
from ffd.tui.feed import Feed


@pytest.fixture
def address(issuer, home):
    with daemon_with(home, [issuer.entry()]) as address:
        yield address


def whoami(address, token=""):
    async def call():
        async with await Client.connect(address, token=token) as client:
            return await client.whoami()

    return asyncio.run(call())


def over_http(address, *tokens):
    headers = [("Authorization", f"Bearer {token}") for token in tokens]
    return get(f"{address.replace('grpc', 'http')}/api/v1/whoami", *headers)


# ---------------------------------------------------------------------------------------------------------- headers


def test_large_tokens_work_on_both_protocols_and_larger_ones_are_not_quoted(issuer, address):
    token = issuer.token(groups=[f"{index:036}" for index in range(330)])
    assert len(token) > 16 << 10 and len(whoami(address, token).groups) == 330
    assert json.loads(over_http(address, token)[1])["name"] == "sso:ana"
    status, text = over_http(address, token * 4)
    assert status == 431 and "fewer groups" in text and token[:16] not in text


def test_conflicting_authorization_headers_are_refused_on_both_protocols(issuer, address):
    token = issuer.token()
    statuses = [over_http(address, *tokens)[0] for tokens in ([token, "x"], ["x", token], [token, token])]
    assert statuses == [401, 401, 200]

    async def call():
        async with Channel("127.0.0.1", urlsplit(address).port) as channel:
            metadata = [("authorization", f"Bearer {each}") for each in (token, "x")]
            await WorkflowsStub(channel).Story(StoryRequest(), metadata=metadata)

    with pytest.raises(GRPCError) as raised:
        asyncio.run(call())
    assert raised.value.status is Status.UNAUTHENTICATED


# --------------------------------------------------------------------------------------------------------- commands


@pytest.mark.parametrize("how", ["--browser", "--device"])
def test_log_in_work_and_log_out(issuer, address, home, monkeypatch, how):
    monkeypatch.setattr("webbrowser.open", get)
    issuer.device_errors = ["authorization_pending"] * 2
    assert "logged in as sso:ana" in ffd("login", address, how).stderr
    file = LoginFile(address)
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file.path, file.path.parent)] == [0o600, 0o700]
    monkeypatch.setenv("FFD_ADDRESS", address)
    (home / "w.yaml").write_text("tasks: {a: {run: x, approve: [group:/research/llm, user:ana]}}")
    assert ffd("submit", "w.yaml", "--project", PROJECT).exit_code == 0
    assert ffd("submit", "w.yaml", "--project", "robotics").exit_code == 4
    assert json.loads(ffd("get", "w", "-o", "json").stdout)["by"] == "sso:ana"
    assert "sso:ana is not allowed to approve" in ffd("approve", "w/a").stderr
    assert "ffd login (" in ffd("config", "view", "--origin").stdout
    assert "logged out" in ffd("logout").stderr and not issuer.refresh_token and not file.path.exists()
    assert "not logged in" in ffd("logout").stderr


def test_login_errors_keep_the_previous_login(issuer, home):
    with daemon_with(home, [issuer.entry(audience="other")]) as address:
        file = log_in(issuer, address, refresh_token="", expires_at_s=0)
        before = file.read()
        assert "audience is not other" in ffd("login", address, "--device").stderr
        issuer.device_errors = ["authorization_declined", "expired_token"]
        assert "authorization_declined" in ffd("login", address, "--device").stderr
        assert "not completed in time" in ffd("login", address, "--device").stderr
        assert "one of: sso" in ffd("login", address, "--issuer", "x").stderr
        assert file.read() == before
    assert "not encrypted" in ffd("login", "grpc://ffd.invalid:1").stderr
    with daemon_with(home, [issuer.entry(client_id="", claims={"a": 1})]) as address:
        assert "does not offer single sign-on" in ffd("login", address).stderr


def test_login_with_an_id_token_a_client_secret_and_extra_parameters(issuer, home):
    options = {"token": "id", "audience": "ffd-cli", "client_secret": "s", "login_params": {"access_type": "offline"}}
    with daemon_with(home, [issuer.entry(scopes=["openid"], **options)], []) as address:
        assert "you have no role" in ffd("login", address, "--device").stderr
        assert TokenSource(address).renew(LoginFile(address).read().token) and whoami(address).name == "sso:ana"
    started, *grants = [form for form in issuer.forms if form]
    assert (started["scope"], started["access_type"]) == ("openid", "offline")
    assert [form["client_secret"] for form in grants] == ["s", "s"]


def test_the_callback_ignores_a_wrong_state_and_the_device_flow_slows_down(issuer):
    def browser(url):
        assert get(parse_qs(urlsplit(url).query)["redirect_uri"][0] + "?error=x&state=%C3%A9")[0] == 400
        assert get(url)[0] == 200

    assert flow_of(issuer).in_browser(browser).token
    issuer.device_errors, pauses = ["slow_down", "authorization_pending"], []
    assert flow_of(issuer).with_device_code(lambda url, code: None, pauses.append).token
    assert pauses == [0.01, 5.01, 5.01]


def test_doctor_checks_the_issuers(issuer, home):
    def verdict():
        findings = json.loads(ffd("doctor", "--config", "ffd.toml", "-o", "json").stdout)
        return next(finding["verdict"] for finding in findings if finding["check"] == "oidc-sso")

    lines = [f"{key} = {json.dumps(value)}" for key, value in issuer.entry().items()]
    (home / "ffd.toml").write_text("\n".join(["[[oidc.issuers]]", *lines]))
    assert verdict() == "ok"
    issuer.is_down = True
    assert verdict() == "fail"


# ---------------------------------------------------------------------------------------------------------- refresh


def test_a_login_is_used_only_for_its_own_address_and_yields_to_an_explicit_token(issuer):
    file = log_in(issuer)
    source = TokenSource("grpcs://FFD.invalid:443/")
    assert source.token() == file.read().token and not issuer.requests["refresh_token"]
    for other in ("grpc://ffd.invalid:443", "grpcs://ffd.invalid:444", "grpcs://other.invalid:443"):
        assert TokenSource(other).token() == ""
    assert TokenSource(ADDRESS, "given").token() == "given" and not TokenSource(ADDRESS, "given").renew("given")
    file.path.write_text('{"token": 1}')
    with pytest.raises(Refusal, match="cannot read the saved login"):
        source.token()
    assert "logged out" in ffd("logout", ADDRESS).stderr and source.token() == ""


def test_parallel_processes_and_threads_refresh_once_with_the_standalone_sdk(issuer, home):
    for name, content in sdk_files().items():
        (home / "copy/ffd" / name).parent.mkdir(parents=True, exist_ok=True)
        (home / "copy/ffd" / name).write_bytes(content)
    file = log_in(issuer, refresh_at_s=0)
    code = f"from ffd.portable.credentials import *; print(flush=True); print(TokenSource({ADDRESS!r}).token())"
    with ThreadPoolExecutor(8) as pool:
        with file.locked():  # so that all of them find the stale token
            threads = [pool.submit(TokenSource(ADDRESS).token) for _ in range(8)]
            options = {"cwd": home / "copy", "stdout": subprocess.PIPE, "text": True}
            processes = [subprocess.Popen([sys.executable, "-S", "-c", code], **options) for _ in range(3)]
            for process in processes:
                process.stdout.readline()
        tokens = {each.result() for each in threads} | {each.communicate()[0].strip() for each in processes}
    assert tokens == {file.read().token} and issuer.requests["refresh_token"] == 1
    assert file.read().refresh_token == issuer.refresh_token != ""


def test_an_outage_of_the_issuer_matters_only_after_expiry_and_keeps_the_login(issuer):
    file, source = log_in(issuer, refresh_at_s=0), TokenSource(ADDRESS)
    before, issuer.is_down = file.read(), True
    with ThreadPoolExecutor(4) as pool:
        assert set(pool.map(lambda _: source.token(), range(8))) == {before.token}
    assert issuer.requests["/token"] == 2  # the login and one refresh
    file.write(before._replace(expires_at_s=0))
    with pytest.raises(Unavailable, match="cannot refresh your login"):
        source.token()
    issuer.is_down = False
    assert source.token() != before.token


def test_an_ended_session_asks_for_a_new_login_without_asking_the_issuer_again(issuer):
    log_in(issuer, refresh_token="revoked", expires_at_s=0)
    for _ in range(2):
        with pytest.raises(Refusal, match="your login has expired") as raised:
            TokenSource(ADDRESS).token()
        assert raised.value.hint == f"run `ffd login {ADDRESS}`" and issuer.requests["refresh_token"] == 1


CALLS = {
    "grpc": whoami,
    "http": lambda address: connect(address).runs(),
    "blobs": lambda address: BlobClient(address, "", PROJECT).put(b"data"),
}


@pytest.mark.parametrize("protocol", CALLS)
def test_a_rejected_token_is_replaced_once(issuer, address, protocol):
    call = CALLS[protocol]
    log_in(issuer, address, token=issuer.token(exp=time.time() - 1))  # as if the daemon's clock were ahead
    call(address)
    assert issuer.requests["refresh_token"] == 1
    issuer.url += "/renamed"
    LoginFile(address).write(LoginFile(address).read()._replace(token=issuer.token()))
    with pytest.raises(Refusal, match="is not trusted"):
        call(address)
    assert issuer.requests["refresh_token"] == (3 if protocol == "blobs" else 2)  # a refused HEAD is repeated as a GET


COUNTER = """
name: count
tasks:
  count:
    run: |
      n=0
      until [ -e %s ]; do echo $n; n=$((n + 1)); sleep 0.1; done
      echo "total $n"
"""


@pytest.mark.slow
def test_streams_outlive_their_tokens_without_a_gap_or_duplicate(issuer, home):
    issuer.lifetime_s = 2
    with daemon_with(home, [issuer.entry()], runtime="local") as address, ThreadPoolExecutor(5) as pool:
        log_in(issuer, address)
        (home / "count.yaml").write_text(COUNTER % (home / "stop"))
        run = connect(address, project=PROJECT).submit(home / "count.yaml")

        command = [sys.executable, "-m", "ffd.cli.main", "--address", address]
        options = {"capture_output": True, "text": True, "timeout": 2 * WAIT_S, "cwd": Path(__file__).parents[2]}
        commands = [
            pool.submit(subprocess.run, [*command, *arguments], **options)
            for arguments in (["logs", "-f", "count/count"], ["wait", "count"])
        ]

        def stop_later():
            try:
                issuer.wait_for_refreshes(issuer.requests["refresh_token"] + 3)
            finally:
                (home / "stop").touch()

        async def follow():
            async with await Client.connect(address) as client, asyncio.timeout(2 * WAIT_S):
                waits, feed = [], Feed(client, lambda: 1)
                client.set_wait_callback(lambda error, left_s: waits.append(error))
                monitor = asyncio.create_task(feed.monitor_connection(lambda: waits.extend(filter(None, [feed.error]))))
                results = await asyncio.gather(
                    _text(client.follow_log("count")),
                    _text(feed.log("count", "")),
                    _python_lines(address),
                    _events_until_end(client.events()),
                    _until_finished(feed.live(WorkflowPage)),
                )
                monitor.cancel()
                history = [
                    event.id async for batch in client.events(token="0.0", follow=False) for event in batch.events
                ]
                return results, history, waits

        helpers = [pool.submit(stop_later), pool.submit(lambda: list(run.follow())), pool.submit(run.wait)]
        (grpc_log, dashboard_log, asyncio_log, events, _), history, waits = asyncio.run(follow())
        _, blocking_log, _ = [helper.result() for helper in helpers]
    count = len(grpc_log) - 1
    assert count > 5 and grpc_log == [*map(str, range(count)), f"total {count}"]
    assert grpc_log == dashboard_log == asyncio_log == [line.rstrip("\n") for line in blocking_log]
    logs, wait = (each.result() for each in commands)
    assert (logs.returncode, logs.stdout.splitlines(), logs.stderr, wait.returncode) == (0, grpc_log, "", 0)
    assert events == history[-len(events) :] and not waits


async def _text(batches):
    return b"".join([lines.data async for batch in batches for lines in batch.lines]).decode().splitlines()


async def _python_lines(address):
    return [line.rstrip("\n") async for line in (await aio.connect(address).run("count")).follow()]


async def _events_until_end(batches):
    ids = []
    async with aclosing(batches):
        async for batch in batches:
            assert not batch.gap
            ids += [event.id for event in batch.events]
            if any(event.type == "workflow.ended" for event in batch.events):
                break
    return ids


async def _until_finished(pages):
    async with aclosing(pages):
        async for page in pages:
            if page.rows[0].state == "succeeded":
                return
