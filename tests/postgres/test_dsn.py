"""Connection strings mean to ffd what they mean to libpq, or are rejected with the name of the option."""

from pathlib import Path
from random import Random
from urllib.parse import parse_qsl, quote, urlsplit

import pytest

from ffd.errors import WrongSettings
from ffd.plugins.store.postgres.dsn import Host, parse

DEFAULTS = {"target_session_attrs": "read-write", "application_name": "ffd"}
LOGIN = {"user": "u", "password": "pw", "dbname": "d"}
SYSTEM = {"sslmode": "verify-full", "sslrootcert": "SYSTEM"}


@pytest.mark.parametrize(
    ("text", "hosts", "options"),
    [
        ("postgresql://u:pw@db.example/d?sslmode=require&channel_binding=require", [("db.example", 0)], LOGIN | SYSTEM),
        ("postgres://u:pw@db.example/d?sslrootcert=system", [("db.example", 0)], LOGIN | SYSTEM),
        ("host=db channel_binding=require sslrootcert=ca.pem", [("db", 0)], SYSTEM | {"sslrootcert": "ca.pem"}),
        ("postgres://u:pw@db:6543/d?pgbouncer=true&supa=base-pooler.x", [("db", 6543)], LOGIN),
        ("postgres://u:pw@db/d?options=endpoint%3Dep-1", [("db", 0)], LOGIN | {"options": "endpoint=ep-1"}),
        ("postgres://u@srv:pw@db/d?ssl=true", [("db", 0)], LOGIN | {"user": "u@srv", "sslmode": "require"}),
        ("postgres://u:pw@db/d?keepalives=1&keepalives_idle=30&gssencmode=disable", [("db", 0)], LOGIN),
        ("postgres://u:pw@db/d?port=6432&application_name=mine", [("db", 6432)], LOGIN | {"application_name": "mine"}),
        ("postgres://u:pw@a:1,[::1]:2,c/d", [("a", 1), ("::1", 2), ("c", 0)], LOGIN),
        ("postgres://u:pw@/d?host=/cloudsql/p:r:i", [("/cloudsql/p:r:i", 0)], LOGIN),
        ("postgres://u:pw@%2Frun%2Fpg/d", [("/run/pg", 0)], LOGIN),
        ("postgres://u:pw@/d?host=a:1,b:2", [("a", 1), ("b", 2)], LOGIN),
        ("postgres://", [("", 0)], {}),
        ("host=a,b port=7 user=u password=pw dbname=d", [("a", 7), ("b", 7)], LOGIN),
        (" host = db hostaddr=::1 user=u password='pw'\ndbname=d sslmode=''", [("::1", 0)], LOGIN),
    ],
)  # fmt: skip
def test_connection_strings_of_managed_services(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, hosts: list[tuple[str, int]], options: dict[str, str]
) -> None:
    bundle = tmp_path / "bundle.pem"
    bundle.touch()
    monkeypatch.setenv("SSL_CERT_FILE", str(bundle))
    parsed = parse(text)
    assert parsed.hosts == tuple(Host(*host) for host in hosts)
    assert parsed.options == DEFAULTS | {key: value.replace("SYSTEM", str(bundle)) for key, value in options.items()}
    assert "pw" not in parsed.name


@pytest.mark.parametrize(
    ("options", "word"),
    [
        ("gssencmode=require", "gssencmode"),
        ("require_auth=s3cret", "require_auth"),
        ("channel_binding=s3cret", "channel_binding"),
        ("connect_timeout=s3cret", "connect_timeout"),
        ("sslrootcert=system sslmode=require", "verify-full"),
        ("host=db hostaddr=127.0.0.1 sslmode=verify-full", "hostaddr"),
        ("host=a,b port=1,2,3", "not a valid"),
        ("port=70000", "not a valid"),
        ("password=my s3cret", "not a valid"),
    ],
)
def test_unsupported_options_are_named_without_their_values(options: str, word: str) -> None:
    with pytest.raises(WrongSettings, match=word) as caught:
        parse(options)
    assert "s3cret" not in f"{caught.value.message} {caught.value.hint}"


def test_any_password_reaches_the_driver_in_both_formats() -> None:
    random = Random(0)
    for _ in range(500):
        password = "".join(random.choices("a1 '\\\"@:/?#&=%+,é\n", k=random.randint(1, 8)))
        escaped = password.replace("\\", "\\\\").replace("'", "\\'")
        for text in (f"postgres://u:{quote(password, safe='')}@db/d", f"host=db password='{escaped}' user=u dbname=d"):
            assert dict(parse_qsl(urlsplit(parse(text).driver_url()).query)) == DEFAULTS | LOGIN | {
                "password": password
            }
