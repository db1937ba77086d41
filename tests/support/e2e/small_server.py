"""A server and its trainer for `service_scenario`. Both take orders from files in the directory $ORDERS.

serve   adds its PID to ATTEMPT.starts, and answers HTTP requests
train   creates ATTEMPT.training, and holds a connection to the server until ATTEMPT.finish exists
"""

import os
import select
import signal
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

hung = threading.Event()
slow = threading.Event()


def file(name: str) -> Path:
    return Path(os.environ["ORDERS"], f"{os.environ['FFD_ATTEMPT']}.{name}")


def note(name: str) -> None:
    with file(name).open("a") as lines:
        lines.write(f"{os.getpid()}\n")


def take(order: str) -> bool:
    try:
        file(order).unlink()
    except FileNotFoundError:
        return False
    return True


def wait_for_engine() -> None:
    time.sleep(3600)


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        if hung.is_set():
            wait_for_engine()
        if slow.is_set():
            time.sleep(1.5)
        self.send_response(200)
        self.end_headers()
        note("answers")

    def log_message(self, *arguments: object) -> None:
        pass


def serve() -> None:
    port = int(os.environ["FFD_PORT_http"])  # noqa: SIM112
    server = ThreadingHTTPServer((os.environ["HOST"], port), Handler)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    note("starts")
    while True:
        if take("crash"):
            raise MemoryError("CUDA out of memory" + os.environ.get("KEY", ""))
        if take("kill"):
            os._exit(3)
        if take("freeze"):
            os.kill(os.getpid(), signal.SIGSTOP)
        if take("hang"):
            hung.set()
        if take("slow"):
            slow.set()
        time.sleep(0.05)


def train(mode: str) -> None:
    """Wait for `finish`. A `fragile` trainer fails once the server's process ends, and `saving` ignores SIGTERM."""
    host, port = os.environ["FFD_ADDRS_rollout_http"].split(":")  # noqa: SIM112
    if mode == "saving":
        signal.signal(signal.SIGTERM, lambda *_: note("saving"))
    with socket.create_connection((host, int(port))) as connection:
        note("training")
        while not file("finish").exists():
            if select.select([connection] if mode == "fragile" else [], [], [], 0.05)[0]:
                print("ConnectionError: the server is gone", flush=True)
                os._exit(7)


if __name__ == "__main__":
    serve() if sys.argv[1] == "serve" else train(sys.argv[1])
