"""Tests that config/ffd.toml matches the defaults in the code and that invalid settings are reported by name."""

import re
import tomllib
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import pytest
from click.testing import CliRunner

from ffd.api.limits import ApiLimits
from ffd.cli.main import main
from ffd.core.limits import Limits as CoreLimits
from ffd.errors import Refusal
from ffd.host.config import extensions, settings

ROOT = Path(__file__).parents[2]
FILE = ROOT / "config" / "ffd.toml"
UNITS = ("_ms", "_bytes", "_percent", "_count", "_chars", "_id")  # IDs have no unit


def fields() -> list[tuple[str, str, object]]:
    """Return (group, name, default) for every setting, including the settings of built-in plugins."""
    tables = settings.all_tables(settings.Settings())
    return [(group, name, getattr(table, name)) for group, table in tables.items() for name in table.__struct_fields__]


def test_example_config_lists_every_setting_with_its_default() -> None:
    text = FILE.read_text()
    assert settings.all_tables(settings.load(text, str(FILE))) == settings.all_tables(settings.Settings())
    shown = {f"{group}.{name}" for group, values in tomllib.loads(text).items() for name in values}
    assert shown == {f"{group}.{name}" for group, name, _ in fields()} - settings.COMMAND_LINE_ONLY


def test_each_setting_in_the_file_is_explained() -> None:
    lines = [line for line in FILE.read_text().splitlines() if " = " in line and not line.startswith("#")]
    assert all("  # " in line for line in lines)


def test_numbers_carry_their_unit_in_the_name() -> None:
    numbers = [name for _, name, default in fields() if isinstance(default, int) and not isinstance(default, bool)]
    assert [name for name in numbers if not name.endswith(UNITS)] == []


@pytest.mark.full
def test_every_setting_is_used() -> None:
    """Search for bare names, because plugins receive settings as parameters and other code reads attributes."""
    text = ""
    for path in (ROOT / "ffd").rglob("*.py"):
        if not path.name.endswith("settings.py") and "proto" not in path.parts:
            lines = path.read_text().splitlines()
            text += "\n".join(line for line in lines if not re.match(r"    \w+: (int|str|bool) = ", line))
    assert {name for _, name, _ in fields()} - set(re.findall(r"\w+", text)) == set()


def test_limits_combine_core_and_api_limits() -> None:
    limits = settings.Limits()
    assert isinstance(limits, CoreLimits)
    assert isinstance(limits, ApiLimits)


def test_byte_order_mark_is_ignored() -> None:
    assert settings.load("\ufeff[daemon]\nruntime = 'virtual'\n", "x.toml").daemon.runtime == "virtual"


def test_durations_and_sizes_accept_units() -> None:
    loaded = settings.load('[daemon]\nlease_ttl_ms = "1m30s"\n[limits]\nlog_bytes = "64MiB"\n', "x.toml")
    assert (loaded.daemon.lease_ttl_ms, loaded.limits.log_bytes) == (90_000, 64 << 20)
    assert loaded.limits.inbox_count == settings.Limits().inbox_count


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("[deamon]", "[deamon]: unknown table; did you mean daemon?"),
        ("[limits]\nlog_byte = 1", "limits.log_byte: unknown setting; did you mean log_bytes?"),
        ("[local]\nzzz = 1", "local.zzz: unknown setting; expected one of: slot_count"),
        (
            "[kubernetes]\npod_tokens = false",
            "kubernetes.pod_tokens: no longer a setting, because every pod gets its token in a file; delete this line",
        ),
        ("[kubernetes]\nlog_streams_count = 500", "kubernetes.log_streams_count: no longer a setting"),
        ("[virtal]", "[virtal]: unknown table; did you mean virtual?"),
        ("[virtual]\nspair = 1", "virtual.spair: unknown setting; did you mean spare?"),
        ("[virtual]\nspare_life_ms = -1", "virtual.spare_life_ms: expected 0 or more, got -1"),
        ("limits = 3", "[limits]: expected a table, got 3"),
        ('[limits]\ninbox_count = "many"', "limits.inbox_count: Expected `int`, got `str`"),
        ("[limits]\ninbox_count = true", "limits.inbox_count: Expected `int`, got `bool`"),
        ("[limits]\ninbox_count = 0", "limits.inbox_count: expected 1 or more, got 0"),
        ("[limits]\nlaunches_count = 1000000000", "limits.launches_count: expected 10000 or less, got 1000000000"),
        (
            "[scheduling]\nquarantine_nodes_percent = 101",
            "scheduling.quarantine_nodes_percent: expected 100 or less, got 101",
        ),
        ("[local]\nslot_count = -1", "local.slot_count: expected 0 or more, got -1"),
        ('[daemon]\nlease_ttl_ms = "soon"', "daemon.lease_ttl_ms: expected a duration"),
        ('[limits]\nlog_bytes = "big"', "limits.log_bytes: expected a size"),
        ('[daemon]\nlisten = "unix:/x"', "daemon.listen: Expected `array`, got `str`"),
        (
            '[telemetry]\nlog_level = "loud"',
            'telemetry.log_level: expected one of debug, info, warning, error, got "loud"',
        ),
        ("[daemon]\naccept_loss = true", "daemon.accept_loss: cannot be set in a file; pass --accept-loss"),
        ("[daemon", "invalid TOML"),
    ],
)
def test_invalid_setting_is_named_in_the_error(text: str, expected: str) -> None:
    with pytest.raises(Refusal) as caught:
        settings.load(text, "x.toml")
    assert caught.value.message.startswith(f"x.toml: {expected}")


def test_all_errors_are_reported_together() -> None:
    with pytest.raises(Refusal) as caught:
        settings.load("[limits]\na = 1\ninbox_count = 0\n[daemon]\nruntime = 3\n", "x.toml")
    assert len(caught.value.message.splitlines()) == 3


class ThirdPartySettings(msgspec.Struct, frozen=True):
    """Settings of a plugin from another package."""

    endpoint: str = "nowhere"
    timeout_ms: int = 5_000
    retries_count: Annotated[int, msgspec.Meta(le=9)] = 3
    mode: Literal["fast", "safe"] = "safe"


@pytest.fixture
def third_party_plugin(monkeypatch: pytest.MonkeyPatch) -> None:
    places = extensions.places
    monkeypatch.setattr(
        extensions, "places", lambda group: places(group) | ({"far": "far:S"} if group == "ffd.settings" else {})
    )
    load = extensions.load
    monkeypatch.setattr(extensions, "load", lambda place: ThirdPartySettings if place == "far:S" else load(place))


def test_third_party_plugin_settings_are_loaded_and_validated(third_party_plugin: None) -> None:
    loaded = settings.load('[far]\ntimeout_ms = "2s"\nmode = "fast"\n', "x.toml")
    assert loaded.of_plugin("far") == ThirdPartySettings(timeout_ms=2_000, mode="fast")
    assert settings.Settings().of_plugin("far") == ThirdPartySettings()
    with pytest.raises(Refusal) as caught:
        settings.load('[far]\ntimeout = 1\nretries_count = 10\nmode = "slow"\n', "x.toml")
    errors = caught.value.message.splitlines()
    assert errors[0] == "x.toml: far.timeout: unknown setting; did you mean timeout_ms?"
    assert "far.retries_count: Expected `int` <= 9" in errors[1]
    assert "far.mode: expected one of " in errors[2] and '"fast"' in errors[2]


def test_config_daemon_shows_every_setting_with_its_origin(third_party_plugin: None, tmp_path: Path) -> None:
    file = tmp_path / "ffd.toml"
    file.write_text('[far]\nendpoint = "here"\n[limits]\ninbox_count = 7\n')
    shown = CliRunner().invoke(main, ["config", "daemon", "--config", str(file), "-o", "json"])
    rows = {row["setting"]: (row["value"], row["origin"]) for row in msgspec.json.decode(shown.stdout)}
    assert rows["far.endpoint"] == ("here", str(file))
    assert rows["far.timeout_ms"] == (5_000, "default")
    assert rows["limits.inbox_count"] == (7, str(file))
    assert set(rows) == {f"{group}.{name}" for group, name, _ in fields()} - settings.COMMAND_LINE_ONLY


def test_an_omitted_retention_period_is_shown_as_forever(tmp_path: Path) -> None:
    file = tmp_path / "ffd.toml"
    file.write_text('retention.failure_ms = "7d"\n')
    shown = CliRunner().invoke(main, ["config", "daemon", "--config", str(file), "-o", "json"])
    values = {row["setting"]: row["value"] for row in msgspec.json.decode(shown.stdout)}
    assert (values["retention.success_ms"], values["retention.failure_ms"]) == (0, 7 * 86_400_000)
