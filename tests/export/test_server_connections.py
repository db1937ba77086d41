"""Test server URLs and the shared ClickHouse connection."""

import anyio
import pytest
from support.servers.lifecycle import free_ports

from ffd.errors import Unavailable
from ffd.plugins.support.clickhouse import INSERT_SETTINGS, connect, translated_errors
from ffd.plugins.support.server_url import parse_url, without_secrets

pytestmark = pytest.mark.process


def test_a_url_is_printed_without_its_credentials():
    url = parse_url("kafka://me:p%40ss@a:1,b/services/T0123456789?token=abcdefghij")
    assert (url.user, url.password, url.hosts) == ("me", "p@ss", (("a", 1), ("b", 0)))
    assert f"{url}" == "kafka://a:1,b"
    assert without_secrets("p@ss T0123456789 abcdefghij x://u:v@h", url.secrets()) == "*** *** *** x://***@h"


@pytest.mark.parametrize(
    "url", ["hunter2", "ftp://u:hunter2@h", "http://u:12/hunter2@h", "http://u:[hunter2@h", "http://"]
)
def test_the_error_for_an_invalid_url_does_not_quote_it(url):
    with pytest.raises(ValueError) as raised:
        parse_url(url, ["http"])
    assert "hunter2" not in str(raised.value)


def test_an_unreachable_clickhouse_is_unavailable():
    with pytest.raises(Unavailable, match=r"ClickHouse at http://127\.0\.0\.1:") as raised:
        anyio.run(connect, f"http://me:hunter2@127.0.0.1:{free_ports(1)[0]}/db")
    assert "hunter2" not in str(raised.value)


@pytest.mark.full
@pytest.mark.server
def test_clickhouse_stores_bytes_and_reports_errors(tmp_path):
    from support.servers.clickhouse import clickhouse

    async def use(url):
        async with await connect(url) as client:
            await client.command("CREATE TABLE t (n UInt8, data String) ENGINE = MergeTree ORDER BY n")
            await client.insert("t", [(1, b"\xff\n'"), (2, b"")], settings=INSERT_SETTINGS)
            sql = "SELECT data FROM t WHERE n = {n:UInt8} AND data != {text:String}"
            found = await client.query(sql, {"n": 1, "text": "a'\\\n"}, column_formats={"data": "bytes"})
            assert found.result_rows == [(b"\xff\n'",)]
            with pytest.raises(Unavailable, match="UNKNOWN_TABLE"), translated_errors(url):
                await client.query("SELECT * FROM missing")

    with clickhouse(tmp_path) as server:
        anyio.run(use, server.url)
        assert server.query("SELECT count() FROM t") == b"2\n"
