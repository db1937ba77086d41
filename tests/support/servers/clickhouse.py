"""ClickHouse for tests: the real engine behind the HTTP stand-in in `clickhouse_http.py`.

Set FFD_TEST_CLICKHOUSE_URL to `http[s]://USER:PASSWORD@HOST:PORT` to use a real server instead. Each test creates and
drops its own database there.
"""

import os
import sys
import uuid
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import urlsplit

import clickhouse_connect

from support.servers.lifecycle import Server, free_ports, installed, responds, run

URL_VARIABLE = "FFD_TEST_CLICKHOUSE_URL"


def install(directory):
    run(sys.executable, "-m", "venv", directory)
    run(directory / "bin" / "pip", "install", "--quiet", "chdb-core==26.12.0", "aiohttp")


class ClickHouse:
    """An empty database at `url`. `kill` and `start` do nothing on a server that was given by URL."""

    def __init__(self, base_url, process):
        self.database = f"ffd_test_{uuid.uuid4().hex[:12]}"
        self.url = f"{base_url}/{self.database}"
        self._base_url, self._process = base_url, process

    def query(self, sql, *, database=None):
        """Run a statement in the test's database, and return its output as bytes (tab-separated by default)."""
        options = {"interface": urlsplit(self._base_url).scheme, "compress": False, "autogenerate_session_id": False}
        client = clickhouse_connect.get_client(dsn=self._base_url, database=database or self.database, **options)
        try:
            return client.raw_query(sql)
        finally:
            client.close()

    def kill(self):
        if self._process is not None:
            self._process.kill()

    def start(self):
        if self._process is not None:
            self._process.start()


@contextmanager
def clickhouse(directory):
    """Yield a `ClickHouse` whose data is in `directory`."""
    with ExitStack() as stack:
        base_url, process = os.environ.get(URL_VARIABLE, "").rstrip("/"), None
        if not base_url:
            python = installed("clickhouse", "bin/python", install) / "bin" / "python"
            (port,) = free_ports(1)
            base_url = f"http://127.0.0.1:{port}"
            command = [python, "-P", Path(__file__).with_name("clickhouse_http.py"), port]
            process = stack.enter_context(Server(command, directory, lambda: responds(f"{base_url}/ping")))
        server = ClickHouse(base_url, process)
        server.query(f"CREATE DATABASE {server.database}", database="default")
        if process is None:
            stack.callback(server.query, f"DROP DATABASE {server.database}", database="default")
        yield server
