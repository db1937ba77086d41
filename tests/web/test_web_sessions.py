"""Sign-in, other sites' requests and a failover, in a real browser. Single sign-on is tested in tests/oidc."""

import hashlib
import os
import re
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import cycle

import pytest
from support.servers.certificates import write_certificate
from support.servers.lifecycle import Server, free_ports, responds
from support.servers.nginx import Nginx
from support.waiting import eventually
from support.web import chromium, web_daemon
from support.web.web_daemon import WAITS, request

from ffd.testing.postgres import NO_POSTGRES, new_database, programs

pytestmark = [pytest.mark.server, pytest.mark.safety]

FFD = (sys.executable, "-m", "ffd.cli.main")
CANCEL = """async (id) => {
  const { authorize } = await import("./session.js");
  return (await fetch(`../api/v1/workflows/${id}:cancel`, { method: "POST", headers: await authorize() })).status;
}"""


@pytest.fixture(scope="module")
def daemon():
    with web_daemon.running() as running:
        yield running


def enter_token(page, token):
    page.get_by_label("Token").fill(token)
    page.keyboard.press("Enter")


def test_a_browser_opens_the_pages_on_a_grpcs_address(page, tmp_path):
    """A browser negotiates HTTP/2 there, over which the daemon serves only gRPC."""
    certificate = str(write_certificate(tmp_path / "tls.pem"))
    with web_daemon.running(listen=["grpcs://127.0.0.1:0"], tls_cert=certificate, tls_key=certificate) as daemon:
        page.goto(f"https://ffd.test:{daemon.port}/ui/")
        enter_token(page, "writer")
        page.locator("#page[data-ready]").wait_for()
        assert page.evaluate(CANCEL, 1) == 404


def test_a_reader_signs_in_with_a_token_and_may_not_cancel(daemon, page):
    workflow = daemon.submit()
    url = f"http://ffd.test:{daemon.port}/ui/#/runs/{workflow}"  # a name, so the daemon's user needs a token too
    page.goto(url)
    enter_token(page, "wrong")
    page.get_by_text("does not accept this token").wait_for()
    chromium.screenshot(page, "sign-in")
    enter_token(page, "reader")
    page.locator("#page[data-ready]").get_by_text("waits.").first.wait_for()
    assert not page.get_by_role("button", name=re.compile("^Cancel"), disabled=False).count()
    assert page.evaluate(CANCEL, workflow) == 403
    assert not page.context.cookies()

    other_tab = page.context.new_page()
    other_tab.goto(url.replace("/ui/", "/ui/?key=writer"))  # a link cannot change the user
    other_tab.locator("#page[data-ready]").wait_for()
    assert other_tab.url.startswith(url) and other_tab.evaluate(CANCEL, workflow) == 403
    # Nor can it during an outage. The route stays, because removing it could strand the requests that are in flight.
    other_tab.route("**/whoami", lambda route: route.fulfill(status=503))
    other_tab.goto(url.replace("/ui/", "/ui/?key=writer"))
    other_tab.locator("#page[data-ready]").wait_for()
    assert other_tab.evaluate(CANCEL, workflow) == 403
    other_tab.get_by_role("button", name="Sign out").click()
    other_tab.locator("#page[data-ready]").wait_for(state="detached")
    other_tab.close()
    enter_token(page, "writer")
    page.get_by_role("button", name=re.compile("^Cancel"), disabled=False).first.wait_for()
    assert page.evaluate(CANCEL, workflow) == 200


def test_a_page_never_continues_as_another_user(daemon, page):
    workflow, revoked = daemon.submit(), []

    def answer(route):
        if route.request.headers.get("authorization") in revoked:
            route.fulfill(status=401)
        else:
            route.continue_()

    page.route("**/api/v1/**", answer)
    page.goto(f"http://ffd.test:{daemon.port}/ui/#/runs/{workflow}")
    enter_token(page, "writer")
    page.locator("#account").get_by_text("writer").wait_for()
    page.get_by_role("button", name="Cancel").click()
    revoked.append("Bearer writer")
    page.locator("dialog button.primary").dispatch_event("click")  # A poll may already have opened the next dialog.
    page.get_by_text("Your session has ended").wait_for()
    enter_token(page, "reader")
    page.locator("#account").get_by_text("reader").wait_for()
    page.get_by_role("button", name="Cancel", disabled=True).wait_for()
    assert not page.locator("dialog").count()


@contextmanager
def other_site():
    """Serve an empty page, and yield its port."""

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(b"<!doctype html><body>")

        def log_message(self, *arguments):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server.server_port
        finally:
            server.shutdown()
            thread.join()


# Each way in which a page can send a request to another origin. It resolves once all have been answered.
FOREIGN_REQUESTS = """async (run) => {
  const add = (tag, properties) => new Promise((done) =>
    document.body.append(Object.assign(document.createElement(tag), { onload: done, onerror: done }, properties)));
  await Promise.allSettled([
    fetch(run),
    fetch(run, { method: "DELETE" }),
    fetch(`${run}:cancel`, { method: "POST", mode: "no-cors", referrerPolicy: "no-referrer" }),
    ...["img", "script", "iframe"].map((tag) => add(tag, { src: `${run}?tag=${tag}` })),
    add("link", { rel: "stylesheet", href: run }),
    add("iframe", { name: "target" }),
  ]);
  add("form", { method: "POST", action: `${run}:cancel`, target: "target" });
  await new Promise((done) => { document.getElementsByName("target")[0].onload = done; document.forms[0].submit(); });
}"""


def test_another_site_can_neither_act_nor_read_as_the_daemons_user(daemon, browser):
    workflow = daemon.submit()
    run = f"{daemon.url}/api/v1/workflows/{workflow}"
    with other_site() as port, browser.new_context() as context:
        context.set_default_timeout(chromium.TIMEOUT_MS)
        page, statuses = context.new_page(), []
        page.goto(f"{daemon.url}/ui/#/runs/{workflow}")
        page.locator("#page[data-ready]").get_by_text("waits.").first.wait_for()  # without a token
        page = context.new_page()  # whose responses cannot be those of the first page
        page.on("response", lambda response: response.url.startswith(run) and statuses.append(response.status))
        for host in ("other.test", "127.0.0.1"):
            page.goto(f"http://{host}:{port}/")
            page.evaluate(FOREIGN_REQUESTS, run)
        assert set(statuses) == {403}

        with page.expect_console_message(lambda message: "frame-ancestors" in message.text):
            frame = "src => document.body.append(Object.assign(document.createElement('iframe'), {src}))"
            page.evaluate(frame, f"{daemon.url}/ui/")

        page.goto(f"http://rebound.test:{daemon.port}/ui/")  # after DNS rebinding, a site's script runs on this origin
        cancel = "async ([path, headers]) => (await fetch(path, { method: 'DELETE', headers })).status"
        for headers in ({}, {"Authorization": ""}):
            assert page.evaluate(cancel, [f"/api/v1/workflows/{workflow}", headers]) == 403
    assert daemon.state(workflow) not in ("cancelling", "cancelled")


def test_a_blob_with_markup_is_only_downloaded(daemon, page):
    data = b'<svg xmlns="http://www.w3.org/2000/svg"><script>localStorage.ran = 1</script></svg>'
    path = f"/api/v1/blobs/{hashlib.sha256(data).hexdigest()}"
    assert page.request.put(daemon.url + path, data=data, headers={"Content-Type": "image/svg+xml"}).status == 204
    page.goto(f"{daemon.url}/ui/")
    with page.expect_download():
        page.evaluate("path => { location.href = path }", path)
    assert page.evaluate("() => localStorage.ran") is None


def head_node(directory, dsn, probe):
    """Return a daemon on Postgres that has not started yet, and its port. It has started once `probe` answers."""
    (port,) = free_ports(1)
    directory.mkdir()
    (directory / "ffd.toml").write_text(
        '[daemon]\nstore = "postgres"\nruntime = "virtual"\n'
        f'tokens_file = "{web_daemon.write_tokens(directory / "tokens.toml")}"\n[postgres]\ndsn = "{dsn}"\n'
    )
    command = [
        *FFD,
        "daemon",
        "run",
        "--state",
        "state",
        "--config",
        "ffd.toml",
        "--listen",
        f"grpc://127.0.0.1:{port}",
    ]
    return Server(command, directory, lambda: responds(f"http://127.0.0.1:{port}{probe}")), port


@pytest.fixture
def dsn():
    if programs() is None:
        pytest.skip(NO_POSTGRES)
    with ThreadPoolExecutor(1) as pool:  # Playwright occupies this thread's event loop
        return pool.submit(new_database, "web").result()


def test_pages_reach_the_leader_and_continue_after_a_failover(dsn, page, tmp_path):
    first, first_port = head_node(tmp_path / "first", dsn, "/readyz")
    second, second_port = head_node(tmp_path / "second", dsn, "/readyz?standby=true")

    def submit_and_see(name):
        """Submit a run as soon as a head node leads, wait until the page shows it, and return that head node."""
        heads, document = cycle([(first, first_port), (second, second_port)]), {**WAITS, "name": name}
        while True:  # The test has a timeout.
            head, port = next(heads)
            with suppress(ConnectionError):
                headers = {"Idempotency_Key": name, "Authorization": "Bearer writer"}
                if request(port, "/api/v1/workflows", "POST", document, **headers).status < 300:
                    page.locator(".runs").get_by_text(f"{name}.1").wait_for()
                    return head
            page.wait_for_timeout(50)

    with first, second, ExitStack() as stack:
        with Nginx(tmp_path / "nginx", *(f"grpc://127.0.0.1:{port}" for port in (first_port, second_port))) as nginx:
            page.goto(f"{nginx.address}/ui/#/no-polls")
            enter_token(page, "reader")
            page.locator("#account").get_by_text("reader").wait_for()
            for _ in range(2):  # nginx takes turns, so the standby gets one of them
                assert page.evaluate("async () => (await import('./api.js')).get('workflows', {})")["workflows"] == []
        command = [*FFD, "web", "--no-browser", "--address", f"grpc://127.0.0.1:{second_port}"]  # the standby
        env = os.environ | {"FFD_TOKEN": "reader"}
        web = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True, env=env))
        stack.callback(web.kill)
        page.goto(web.stdout.readline().strip())
        submit_and_see("before").kill()
        assert "key=" not in page.url
        submit_and_see("after").kill()
        page.locator("#offline").wait_for()
        second.start()
        page.locator("#offline").wait_for(state="hidden")
        web.send_signal(signal.SIGINT)
        assert web.wait(60) == 130


@pytest.mark.full
def test_an_open_page_continues_behind_nginx_after_a_failover(dsn, page, tmp_path):
    first, first_port = head_node(tmp_path / "first", dsn, "/readyz")
    second, second_port = head_node(tmp_path / "second", dsn, "/readyz?standby=true")
    upstreams = (f"grpc://127.0.0.1:{port}" for port in (first_port, second_port))
    with first, second, Nginx(tmp_path / "nginx", *upstreams) as nginx:
        run = request(first_port, "/api/v1/workflows", "POST", WAITS, Authorization="Bearer writer").json()["workflow"]
        page.goto(f"{nginx.address}/ui/#/runs/{run}")
        enter_token(page, "writer")
        page.get_by_role("button", name="Approve").click()
        page.evaluate("() => { window.wasNotReloaded = true; }")

        first.kill()
        eventually(lambda: responds(f"http://127.0.0.1:{second_port}/readyz"), what="the standby to lead")
        page.locator("dialog").get_by_role("button", name="Approve").click()
        page.locator("header .badge", has_text="succeeded").wait_for()
        page.locator("#offline").wait_for(state="hidden")
        assert page.evaluate("() => window.wasNotReloaded")
