"""A bucket in another region is reported by the check before the program, with the setting to correct."""

import asyncio
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from ffd.errors import PluginError, Refusal
from ffd.plugins.blobs.s3 import S3BlobStore
from ffd.plugins.blobs.settings import BlobSettings
from ffd.runner.s3.transfers import run_copier

pytestmark = pytest.mark.process
WRONG_REGION = ["301 PermanentRedirect", "400 AuthorizationHeaderMalformed", "400 IllegalLocationConstraintException"]


@pytest.fixture
def endpoint(answer: str):
    """Provide a server that gives `answer`, a status and an error code, to every request."""
    status, code = answer.split()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.rfile.read(int(self.headers.get("Content-Length", 0)))
            self.send_response(int(status))
            self.send_header("x-amz-bucket-region", "eu-west-1")
            self.end_headers()
            self.wfile.write(f"<Error><Code>{code}</Code></Error>".encode())

        def do_PUT(self):
            self.do_GET()

    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def check(endpoint: str) -> dict:
    env = {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
    return run_copier(sys.executable, env, {"uri": "s3://models/o", "retry_s": 0.1}, is_upload=False)


@pytest.mark.parametrize("answer", WRONG_REGION)
def test_the_check_names_the_variable(endpoint: str) -> None:
    with pytest.raises(Refusal, match="set AWS_REGION"):
        check(endpoint)


@pytest.mark.parametrize("answer", ["403 AccessDenied", "400 InvalidArgument", "503 SlowDown"])
def test_the_check_passes_if_the_upload_may_still_work(endpoint: str) -> None:
    assert check(endpoint) == {}


@pytest.mark.parametrize("answer", WRONG_REGION)
def test_the_blob_store_does_not_call_it_an_outage(endpoint: str) -> None:
    store = S3BlobStore(BlobSettings(url="s3://b", endpoint=endpoint, access_key_id="id", secret_access_key="secret"))
    with pytest.raises(PluginError, match="rejected") as raised:
        asyncio.run(store.put("a", b"1"))
    assert "region" in raised.value.hint
