"""Test the `[export]` settings, and that they never reveal credentials."""

import sys

import pytest
from click.testing import CliRunner

from ffd.cli.main import main
from ffd.errors import Refusal, WrongSettings
from ffd.host.config import settings
from ffd.plugins.sinks.loader import load_sink_types
from ffd.plugins.support.server_url import without_secrets

REDIS = 'kind = "redis"\nurl = "redis://:hunter2@localhost"\n'
WEBHOOK = 'kind = "webhook"\nurl = "https://localhost/hunter2"\n'


def load(text):
    return settings.load(f'[[export.sinks]]\nname = "bus"\n{text}', "ffd.toml").of_plugin("export")


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ('kind = "redis"', "url: set either url or url_file"),
        ('kind = "redis"\nurl = "http://:hunter2@h"', "url: expected a URL that starts with redis:// or rediss://"),
        ('kind = "redis"\nurl = "redis://h?password=hunter2"', "url: unexpected path or query"),
        ('kind = "redis"\nurl = "redis://a,b"', "url: expected a single host"),
        ('kind = "redis://:hunter2@h"\nurl = "redis://h"', "kind: expected one of kafka"),
        ('kind = "clickhouse"\nurl = "http://h"\ntopic = "a`b"', "topic: 'a`b' is not a valid name"),
        ('kind = "otlp"\nurl = "http://h"\ntypes = ["task.*"]', "types: does not apply"),
        (REDIS + 'format = "slack"', "format: does not apply"),
        (REDIS + 'tls_ca = "ca.pem"', "must start with rediss://"),
        (REDIS + 'types = ["workflow.endd"]', "workflow.ended"),
        (REDIS + 'types = ["workflow.failed"]', "did you mean workflow.ended:failed"),
        (REDIS + 'types = ["workflow.ended:broken"]', "unknown state"),
        (REDIS + 'types = ["node.*:failed"]', "have no state"),
        (REDIS + 'projects = ["research/*"]', "write `research/`"),
        (REDIS + '[[export.sinks]]\nname = "bus"\n' + REDIS, "more than one sink is named bus"),
        (WEBHOOK + 'key = "hunter2"', "key: expected whsec_"),
        (WEBHOOK + 'headers = {a = "hunter2\\n"}', "headers: a name or value"),
        (REDIS + 'proxy = "http://h"', "proxy: does not apply"),
        (WEBHOOK + 'proxy = "me:hunter2@h:3128"', "proxy: expected a URL that starts with http://"),
        (WEBHOOK + 'proxy = "socks5://me:hunter2@h"', "proxy: expected a URL that starts with http://"),
        (WEBHOOK + 'proxy = "http://me:hunter2/x@h"', "proxy: expected HOST or HOST:PORT"),
        (WEBHOOK + 'proxy = "http://h/hunter2.pac"', "proxy: expected a single host without a path"),
    ],
)
def test_invalid_settings_are_named_without_their_secrets(text, error):
    with pytest.raises(Refusal) as raised:
        load(text)
    assert error in raised.value.message and "hunter2" not in raised.value.message


def test_config_hides_urls_keys_headers_and_proxies(tmp_path):
    text = f'{WEBHOOK}key = "whsec_{"hunter2x" * 4}"\nheaders = {{authorization = "Bearer hunter2"}}'
    text += '\nproxy = "http://me:hunter2@localhost"'
    (tmp_path / "ffd.toml").write_text(f'[[export.sinks]]\nname = "bus"\n{text}')
    shown = CliRunner().invoke(main, ["config", "daemon", "--config", str(tmp_path / "ffd.toml"), "-o", "json"]).stdout
    assert '"bus"' in shown and "hunter2" not in shown + repr(load(text))


@pytest.mark.parametrize(("flags", "code"), [([], 0), (["--check", "lenient"], 0), (["--check", "strict"], 2)])
def test_config_loads_the_sinks_only_on_request(flags, code, tmp_path):
    (tmp_path / "ffd.toml").write_text('[[export.sinks]]\nname = "bus"\nkind = "mine"\nurl = "mine://h"')
    result = CliRunner().invoke(main, ["config", "daemon", "--config", str(tmp_path / "ffd.toml"), *flags])
    assert (result.exit_code, "unknown kind 'mine'" in result.stderr) == (code, bool(flags))


def test_a_short_token_is_hidden_when_a_server_quotes_the_query():
    (sink,) = load('kind = "webhook"\nurl = "https://localhost/v1?token=hunter2&n=4"').sinks
    hidden = without_secrets("HTTP 404 Cannot POST /v1?token=hunter2&n=4", sink.secrets())
    assert hidden == "HTTP 404 Cannot POST /v1?***&***"


def test_an_unknown_kind_and_a_missing_extra_are_explained(monkeypatch):
    with pytest.raises(WrongSettings, match="unknown kind 'rediss'"):
        load_sink_types(load('kind = "rediss"\nurl = "redis://h"'))
    monkeypatch.delitem(sys.modules, "ffd.plugins.sinks.redis", raising=False)
    monkeypatch.setitem(sys.modules, "redis.asyncio", None)
    with pytest.raises(WrongSettings) as raised:
        load_sink_types(load(REDIS))
    assert raised.value.hint == "install ffd again with the extra redis; see `ffd docs install#extras`"
