"""A task's copies follow its options for encryption and addressing."""

import base64
import sys
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from ffd.errors import Refusal
from ffd.runner.s3.transfers import run_copier

pytestmark = pytest.mark.process
KEY = base64.b64encode(bytes(range(32))).decode()
SSE = "x-amz-server-side-encryption"


class Recorder(BaseHTTPRequestHandler):
    def do_PUT(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.last_request = self
        self.send_response(200)
        self.send_header("ETag", '"1"')
        self.end_headers()


@pytest.fixture
def upload(tmp_path):
    """Return a function that uploads a file and returns its request. The server is also the proxy for all hosts."""
    path = tmp_path / "o"
    path.write_text("1")

    def run(options, uri="s3://models/o"):
        url = f"http://127.0.0.1:{server.server_port}"
        env = dict.fromkeys(("HTTP_PROXY", "AWS_ENDPOINT_URL", "AZURE_STORAGE_ENDPOINT"), url)
        env |= {"AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret"}
        env |= {"AZURE_STORAGE_ACCOUNT_NAME": "account", "AZURE_STORAGE_ACCOUNT_KEY": "a2V5"}
        run_copier(sys.executable, env | options, {"uri": uri, "path": str(path), "retry_s": 1}, is_upload=True)
        return server.last_request

    with HTTPServer(("127.0.0.1", 0), Recorder) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        yield run
        server.shutdown()


@pytest.mark.parametrize(
    ("options", "headers"),
    [
        ({}, {SSE: None, "x-amz-request-payer": None}),
        (
            {"AWS_SERVER_SIDE_ENCRYPTION": "aws:kms", "AWS_SSE_KMS_KEY_ID": "k", "AWS_SSE_BUCKET_KEY_ENABLED": "true"},
            {SSE: "aws:kms", f"{SSE}-aws-kms-key-id": "k", f"{SSE}-bucket-key-enabled": "true"},
        ),
        ({"AWS_SERVER_SIDE_ENCRYPTION": "sse-c", "AWS_SSE_CUSTOMER_KEY_BASE64": KEY}, {f"{SSE}-customer-key": KEY}),
        ({"AWS_REQUEST_PAYER": "true"}, {"x-amz-request-payer": "requester"}),
        ({"AWS_REQUEST_PAYER": "requester"}, {"x-amz-request-payer": "requester"}),
        (
            {"AWS_CHECKSUM_ALGORITHM": "SHA256"},
            {"x-amz-checksum-sha256": "a4ayc/80/OGda4BO/1o/V0etpOqiLx1JwB5S3beHW0s="},
        ),
    ],
)
def test_options_become_headers(upload, options, headers):
    sent = upload(options).headers
    assert {name: sent[name] for name in headers} == headers


def test_azure_gets_the_encryption_key(upload):
    assert upload({"AZURE_STORAGE_ENCRYPTION_KEY": KEY}, "az://models/o").headers["x-ms-encryption-key"] == KEY


def test_an_unknown_encryption_is_refused(upload):
    with pytest.raises(Refusal, match="rot13"):
        upload({"AWS_SERVER_SIDE_ENCRYPTION": "rot13"})


@pytest.mark.parametrize(
    ("host", "target"),
    [
        ("localhost:{}", "models.localhost:{}/o"),
        ("models.localhost:{}", "models.localhost:{}/o"),
        ("localhost:{}/models", "localhost:{}/models/o"),
        ("127.0.0.1:{}", "127.0.0.1:{}/models/o"),
    ],
)
def test_a_virtual_hosted_request_names_its_bucket_once(upload, host, target):
    port = upload({}).server.server_port
    options = {"AWS_VIRTUAL_HOSTED_STYLE_REQUEST": "true", "AWS_ENDPOINT_URL": f"http://{host.format(port)}"}
    assert upload(options).path == f"http://{target.format(port)}"
