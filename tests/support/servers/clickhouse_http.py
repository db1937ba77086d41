"""A stand-in for ClickHouse's HTTP interface in front of the real engine (chdb). Usage: clickhouse_http.py PORT

It runs one query at a time, and takes the database, settings and query parameters from the URL. It has no users, TLS,
compression or replication. It runs in the engine's own virtual environment.
"""

import re
import sys
from contextlib import ExitStack
from pathlib import Path

import chdb
from aiohttp import web

INSERT_WITH_DATA = re.compile(rb"\s*(?P<head>INSERT\s.*?)\sFORMAT\s+(?P<format>\w+)[ \t]*\n", re.I | re.S)
OUTPUT_FORMAT = re.compile(r"\sFORMAT\s+(\w+)[\s;]*\Z", re.I)
INSERTED = Path("inserted.bin")


class Engine:
    def __init__(self):
        self._session = chdb.connect("data")
        self._setting_names = set(self._run("SELECT name FROM system.settings").decode().splitlines())

    def _run(self, sql, output="TabSeparated", params=None):
        return self._session.query(sql, output, params=params or {}).bytes()

    def execute(self, statement, options):
        """Run a statement, which may be followed by data, with the options of a request's URL."""
        output = options.get("default_format", "TabSeparated")
        if insert := INSERT_WITH_DATA.match(statement):  # the engine takes binary data only from a file
            INSERTED.write_bytes(statement[insert.end() :])
            sql = f"{insert['head'].decode()} FROM INFILE '{INSERTED}' FORMAT {insert['format'].decode()}"
        elif clause := OUTPUT_FORMAT.search(sql := statement.decode()):
            sql, output = sql[: clause.start()], clause[1]
        params = {name.removeprefix("param_"): options[name] for name in options if name.startswith("param_")}
        self._run(f"USE `{options.get('database', 'default')}`")
        with ExitStack() as resets:
            for name in self._setting_names.intersection(options) - {"database", "default_format"}:
                quoted = options[name].replace("\\", "\\\\").replace("'", "\\'")
                self._run(f"SET {name} = '{quoted}'")
                resets.callback(self._run, f"SET {name} = DEFAULT")
            return self._run(sql, output, params)


def serve(port):
    engine = Engine()

    async def handle(request):
        if request.path == "/ping":
            return web.Response(text="Ok.\n")
        parts = (request.query.get("query", "").encode(), await request.read())
        try:
            return web.Response(body=engine.execute(b"\n".join(filter(None, parts)), request.query))
        except (RuntimeError, chdb.ChdbError) as error:
            code = re.search(r"Code: (\d+)", str(error))
            headers = {"X-ClickHouse-Exception-Code": code[1] if code else "0"}
            return web.Response(status=500, text=str(error), headers=headers)

    app = web.Application(client_max_size=2**30, handler_args={"max_line_size": 2**20})
    app.router.add_route("*", "/{path:.*}", handle)
    web.run_app(app, host="127.0.0.1", port=port)


if __name__ == "__main__":
    serve(int(sys.argv[1]))
