"""A stand-in for a bucket with one object under every key. It can limit each connection's rate, and inject faults."""

import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs, urlsplit

BLOCK_BYTES = 1 << 18


class OneObject(ThreadingHTTPServer):
    """A server for downloads and S3's multipart uploads, which runs inside a `with` block.

    Attributes:
        version: The object's content and ETag.
        on_part: Is called with a range's offset, or an uploaded part's number. It may return a fault: "busy", or for a
            range also "ignored", "shifted", "short" or "broken".
        ranges: The `Range` header of each GET, or None.
        parts: The uploaded parts by number.
    """

    request_queue_size = 64

    def __init__(self, content: bytes, bytes_per_s: float = float("inf")) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.version = content, '"1"'
        self.bytes_per_s = bytes_per_s
        self.on_part = lambda _: None
        self.ranges = []
        self.parts = {}
        self.endpoint = f"http://127.0.0.1:{self.server_port}"
        self.config = {"endpoint": self.endpoint, "access_key_id": "id", "secret_access_key": "secret"}

    def __enter__(self):
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()
        return self

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def uploaded(self) -> bytes:
        return b"".join(self.parts[number] for number in sorted(self.parts))


class _Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        if "list-type" in self.path:
            return self._answer(200, b"<ListBucketResult></ListBucketResult>", {})
        self.server.ranges.append(wanted := self.headers["Range"])
        first, last = map(int, (wanted or "0-0").removeprefix("bytes=").split("-"))
        fault = self.server.on_part(first) if wanted else "ignored"
        content, etag = self.server.version
        headers = {"ETag": etag, "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        if fault == "busy":
            return self._answer(503, b"", {})
        if fault == "ignored":
            return self._answer(200, content, headers)
        if fault == "shifted":
            first, last = first - 1, last - 1
        body = memoryview(content)[first : last + 1]
        headers["Content-Range"] = f"bytes {first}-{last}/{len(content)}"
        if fault == "broken":
            headers["Content-Length"] = len(body)
        return self._answer(206, body[: len(body) // 2] if fault in ("short", "broken") else body, headers)

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self._answer(200, b"<Result><UploadId>1</UploadId><ETag>1</ETag></Result>", {})

    def do_PUT(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        time.sleep(len(body) / self.server.bytes_per_s)
        for number in map(int, parse_qs(urlsplit(self.path).query).get("partNumber", ())):
            if self.server.on_part(number) == "busy":
                return self._answer(503, b"", {})
            self.server.parts[number] = body
        return self._answer(200, b"", {"ETag": '"1"'})

    def _answer(self, status, body, headers):
        self.send_response(status)
        for name, value in {"Content-Length": len(body), **headers}.items():
            self.send_header(name, str(value))
        began_s = time.monotonic()
        with suppress(ConnectionError):
            self.end_headers()
            for start in range(0, len(body), BLOCK_BYTES):
                block = body[start : start + BLOCK_BYTES]
                time.sleep(max(0, began_s + (start + len(block)) / self.server.bytes_per_s - time.monotonic()))
                self.wfile.write(block)
