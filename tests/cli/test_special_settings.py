"""Test each value to which the manual gives a special meaning, such as 0 or "", through a real settings file."""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.daemon.world import ended

from ffd.cli.settings_file import read_settings
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.host.config import settings

ROOT = Path(__file__).parents[2]
SPECIAL_VALUE = re.compile(r'(?:# |; )(0|""|\[\]|"auto"|false) (?:= |never |exports )')
# What an entry of each array of tables needs besides the value under test.
REQUIRED = {
    "[[slurm.pools]]": 'name = "gpu"',
    "[[oidc.issuers]]": 'issuer = "https://sso.example.com"\naudience = "ffd"\nclaims = {team = "ml"}',
}


def special_values() -> Iterator[tuple[str, str, str]]:
    """Yield the table, the key and each special value from the comments of the settings reference."""
    table = ""
    for line in (ROOT / "config" / "ffd.toml").read_text().splitlines():
        if header := re.fullmatch(r"(?:# +)?(\[[\w.\[\]]+\])", line):
            table = header[1]
        elif setting := re.match(r"(?:# +)?(\w+) = .*?(  #.*)", line):
            yield from ((table, setting[1], value) for value in SPECIAL_VALUE.findall(setting[2]))


def read(directory: Path, text: str) -> settings.Settings:
    (directory / "ffd.toml").write_text(text)
    return read_settings(str(directory / "ffd.toml"))


@pytest.mark.parametrize(("table", "key", "value"), list(special_values()))
def test_special_value_is_accepted_and_kept(tmp_path: Path, table: str, key: str, value: str) -> None:
    loaded = read(tmp_path, f"{table}\n{REQUIRED.get(table, '')}\n{key} = {value}\n")
    group, _, array = table.strip("[]").partition(".")
    found = settings.all_tables(loaded)[group]
    found = getattr(found, array)[0] if array else found
    assert getattr(found, key) == {"0": 0, '""': "", "[]": (), '"auto"': "auto", "false": False}[value]


def test_every_zero_in_the_manual_is_accepted(tmp_path: Path) -> None:
    groups: dict[str, list[str]] = {}
    for group, table in settings.all_tables(settings.Settings()).items():
        for key in table.__struct_fields__:
            groups.setdefault(key, []).append(group)
    manual = "\n".join(page.read_text() for page in (ROOT / "docs").rglob("*.md"))
    keys = set(re.findall(r"(\w+)`? (?:=|to|of|is) `?0\b(?!\.\d)", manual)) & set(groups)
    assert "quarantine_ms" in keys
    for key in keys:
        for group in groups[key]:
            assert getattr(settings.all_tables(read(tmp_path, f"{group}.{key} = 0"))[group], key) == 0


async def resting_nodes(directory: Path, text: str) -> list[str]:
    """Run a good job and eight failing ones on a daemon with these settings, and return the nodes that then rest."""
    base = f'daemon = {{state_dir = "{directory}/d", runtime = "virtual", pretend = "2x1:A100"}}\n'
    loaded = read(directory, base + text)
    job = "name: job\ntasks: {t: {run: x, resources: {gpus: 1}, env: {VIRTUAL_EXIT: '%d', VIRTUAL_DURATION: 10ms}}}"
    async with bootstrap.running(loaded) as daemon, await Client.connect(daemon.address) as client:
        for code, state in [(0, "succeeded")] + [(1, "failed")] * 8:
            assert await ended(daemon.daemon, (await client.submit((job % code).encode())).workflow) == state
        return [node.name for node in await client.nodes() if node.streak and node.streak.rest_until_at_ms]


@pytest.mark.anyio
@pytest.mark.process
@pytest.mark.parametrize(
    ("text", "has_rests"),
    [("", True), ("scheduling.quarantine_ms = 0", False), ("scheduling.quarantine_nodes_percent = 0", False)],
)
async def test_zero_turns_rests_off(tmp_path_factory: pytest.TempPathFactory, text: str, has_rests: bool) -> None:
    assert bool(await resting_nodes(tmp_path_factory.mktemp("s"), text)) == has_rests


@pytest.mark.anyio
@pytest.mark.process
async def test_daemon_runs_jobs_with_every_special_zero(tmp_path_factory: pytest.TempPathFactory) -> None:
    names = {f"{table[1:-1]}.{key}" for table, key, value in special_values() if value == "0" and table not in REQUIRED}
    text = "\n".join(f"{name} = 0" for name in sorted(names | settings.MAY_BE_ZERO))
    assert not await resting_nodes(tmp_path_factory.mktemp("s"), text)
