"""Test the check of an artifact's bucket that runs before the program."""

import threading
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from obstore.store import S3Store

from ffd.runner.s3.checks import check_access


@pytest.mark.process
@pytest.mark.parametrize(
    ("status", "code", "is_warned"),
    [(400, "InvalidRegionName", True), (401, "Unauthorized", True), (403, "AccessDenied", False)],
)
def test_a_refusal_that_concerns_more_than_listing_gets_a_warning(status, code, is_warned, capfd):
    class Refuser(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(status)
            self.end_headers()
            self.wfile.write(f"<Error><Code>{code}</Code></Error>".encode())

    with HTTPServer(("127.0.0.1", 0), Refuser) as server:
        threading.Thread(target=server.handle_request, daemon=True).start()
        config = {"endpoint": f"http://127.0.0.1:{server.server_port}", "access_key_id": "a", "secret_access_key": "b"}
        check_access(S3Store("models", config=config, client_options={"allow_http": True}), "out")
    assert (code in capfd.readouterr().err) == is_warned
