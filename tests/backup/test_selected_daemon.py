"""Test that the backup commands do not take local state for that of the selected daemon."""

import socket
from pathlib import Path

import pytest
from click.testing import CliRunner
from support.backup.installation import Installation

from ffd.cli.main import main


@pytest.mark.slow
@pytest.mark.process
@pytest.mark.safety
def test_only_the_selected_daemons_state_is_used(home: Path) -> None:
    def ffd(*words: object):
        env = {"FFD_STATE": str(local.state), "XDG_CONFIG_HOME": str(home / "config")}
        return CliRunner().invoke(main, list(map(str, words)), env=env, catch_exceptions=False)

    (home / "prod").mkdir()
    with Installation(home) as local, Installation(home / "prod") as prod:
        local.start()
        prod.start()
        assert ffd("ctx", "set", "prod", "--address", prod.address).exit_code == 0
        for selection in (("--address", prod.address), ("--context", "prod")):
            for command in (("backup", "create", "b"), ("restore", "b"), ("restore", "b", "--blobs-only")):
                result = ffd(*selection, *command)
                assert result.exit_code == 2 and prod.address in result.stderr, result.output
        assert not (home / "b").exists()
        for command, status in ((("fsck",), 0), (("store", "copy", "sqlite", "unknown"), 7)):
            result = ffd("--context", "prod", *command)
            assert result.exit_code == status and "warning: this command works on local files" in result.stderr
            assert "warning" not in ffd("--context", "prod", *command, "--state", local.state).stderr

        for words in (
            ("--address", local.address, "backup", "create", "b"),
            ("--context", "prod", "backup", "create", "b", "--state", local.state),
            ("--context", "prod", "backup", "verify", "b"),
        ):
            result = ffd(*words)
            assert f"made from {socket.gethostname()}:{local.state}" in result.stdout and not result.stderr

        local.stop()
        result = ffd("--address", local.address, "restore", "b", "--replace")
        assert result.exit_code == 0 and "may not be the state of" in result.stderr
