"""A stand-in for the clouds' token and metadata services, and a gateway that checks its tokens."""

import json
import ssl
import threading
from contextlib import closing, contextmanager
from datetime import UTC, datetime, timedelta
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from support.servers.certificates import write_certificate


@contextmanager
def http_server(answer, certificate=None, host="127.0.0.1"):
    """Yield the URL of a server that responds with the status, headers and body that `answer(request)` returns."""

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            status, headers, body = answer(self)
            self.send_response_only(status)
            for name, value in {"content-length": len(body), **headers, "connection": "close"}.items():
                self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = respond

    with ThreadingHTTPServer((host, 0), Handler) as server:
        server.socket.listen(128)
        if certificate:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(certificate)
            server.socket = context.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        try:
            yield f"{'https' if certificate else 'http'}://{host}:{server.server_port}"
        finally:
            server.shutdown()


def forward(request, port):
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request(request.command, request.path, request.body or None, dict(request.headers))
        response = connection.getresponse()
        headers = {name.lower(): value for name, value in response.getheaders() if name.lower() != "transfer-encoding"}
        return response.status, headers, response.read()


class TokenService:
    """Exchange a pod's token for a temporary one, as EKS, GKE and AKS do.

    Attributes:
        issued: All tokens so far. Those in `valid` have not expired.
        refusal: The reason with which requests for tokens are refused, or "".
        machine_requests: The requests for the machine's identity.
        new_key: Returns the id and secret of an AWS key, and optionally its token.
    """

    def __init__(self, directory, new_key, life_s, host):
        self.issued, self.valid, self.refusal, self.machine_requests = [], set(), "", []
        self.new_key, self.life_s, self.server_name = new_key, life_s, "GKE Metadata Server"
        self.url = self.tls_url = ""
        self.certificate = write_certificate(directory / "sts.pem", addresses=(host,))
        self._file, self._host = directory / "pod-token", host
        self.expire()

    def expire(self):
        """Let all tokens expire, and replace the pod's own token as the kubelet does."""
        self.valid.clear()
        self._file.write_text(f"pod-{len(self.issued)}-token")

    def endpoints(self):
        """Return the variables that direct every client's search for credentials to this service."""
        machine = ("AWS_METADATA_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "IDENTITY_ENDPOINT")
        return {
            **dict.fromkeys(machine, f"{self.url}/machine"),
            **dict.fromkeys(("GCE_METADATA_HOST", "GCE_METADATA_IP"), self.url.removeprefix("http://")),
            **dict.fromkeys(("AWS_ENDPOINT_URL_STS", "AZURE_AUTHORITY_HOST"), self.tls_url),
            **dict.fromkeys(("SSL_CERT_FILE", "AWS_CA_BUNDLE"), str(self.certificate)),
        }

    def variables(self, identity):
        """Return the `endpoints`, and the variables that a cluster gives a pod with this kind of identity."""
        file, role = str(self._file), "arn:aws:iam::000000000000:role/test"
        kinds = {
            "irsa": {"AWS_ROLE_ARN": role, "AWS_WEB_IDENTITY_TOKEN_FILE": file},
            "eks": {
                "AWS_CONTAINER_CREDENTIALS_FULL_URI": f"{self.url}/eks",
                "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": file,
            },
            "gke": {},
            "aks": {"AZURE_CLIENT_ID": "client", "AZURE_TENANT_ID": "tenant", "AZURE_FEDERATED_TOKEN_FILE": file},
        }
        return self.endpoints() | kinds[identity]

    def answer(self, request):
        text, is_google = f"{request.path} {request.headers} {request.body}", "Metadata-Flavor" in request.headers
        if is_google and request.path == "/":
            return 200, {"Server": self.server_name}, b""
        if request.path.startswith("/machine"):
            self.machine_requests.append(request.path)
            return 404, {}, b""
        if self.refusal or not (is_google or self._file.read_text() in text):
            return 400, {}, (self.refusal or "the pod's token has expired").encode()
        key, secret, token, *_ = *self.new_key(), f"temporary-{len(self.issued)}-token"
        self.issued.append(token)
        self.valid.add(token)
        expiry = f"{datetime.now(UTC) + timedelta(seconds=self.life_s):%Y-%m-%dT%H:%M:%SZ}"
        fields = {"AccessKeyId": key, "SecretAccessKey": secret, "SessionToken": token, "Expiration": expiry}
        if "AssumeRoleWithWebIdentity" not in text:
            return (
                200,
                {},
                json.dumps({**fields, "Token": token, "access_token": token, "expires_in": self.life_s}).encode(),
            )
        xml = "".join(f"<{name}>{value}</{name}>" for name, value in fields.items())
        for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
            xml = f"<{name}>{xml}</{name}>"
        return 200, {}, xml.encode()

    def gateway(self, relay):
        """Return a server that passes a request to `relay` only if it has a valid token."""

        def answer(request):
            if any(token in f"{request.path} {request.headers}" for token in tuple(self.valid)):
                return relay(request)
            return 400, {}, b"<Error><Code>ExpiredToken</Code></Error>"

        return http_server(answer, host=self._host)


@contextmanager
def token_service(directory, new_key, life_s=3_600, host="127.0.0.1"):
    service = TokenService(directory, new_key, life_s, host)
    with (
        http_server(service.answer, host=host) as service.url,
        http_server(service.answer, service.certificate, host) as service.tls_url,
    ):
        yield service
