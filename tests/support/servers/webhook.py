"""A webhook receiver that checks signatures with the Standard Webhooks reference library, and logs each event."""

import json
import ssl
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from standardwebhooks import Webhook

KEY = "whsec_" + "c2VjcmV0" * 4
MAX_BODY_BYTES = 100_000


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["content-length"]))
        if len(body) <= MAX_BODY_BYTES:
            sys.stdout.write(json.dumps(Webhook(KEY).verify(body, dict(self.headers))) + "\n")
            sys.stdout.flush()
        self.send_response_only(200 if len(body) <= MAX_BODY_BYTES else 413)
        self.send_header("content-length", "0")
        self.end_headers()


def webhook_server(directory, port, *, certificate=None):
    from support.servers.lifecycle import Server, accepts_connections

    command = [sys.executable, "-P", __file__, port, certificate or ""]
    return Server(command, directory, lambda: accepts_connections(port))


def received_events(server):
    lines = (server.directory / "server.log").read_text().split("\n")[:-1]
    return [json.loads(line) for line in lines if line.startswith("{")]


if __name__ == "__main__":
    receiver = ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Handler)
    if sys.argv[2]:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(sys.argv[2])
        receiver.socket = context.wrap_socket(receiver.socket, server_side=True)
    receiver.serve_forever()
