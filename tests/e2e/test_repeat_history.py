"""Read and repeat runs that an earlier release stored, that a backup restored, or that the archive holds."""

import json
import os
from pathlib import Path

import anyio
import pytest
from support.e2e.harness import RealDaemon
from support.e2e.releases import install, unpack_release
from support.e2e.team import User, team_daemon
from support.waiting import eventually

pytestmark = [pytest.mark.full, pytest.mark.safety]

TEXT = """\
# a comment
name: NAME
params: {x: {type: int, default: 1}, y: {type: int, default: 1}}
tasks: {t: {run: 'echo ${{ params.x }} ${{ params.y }}'}}
"""


def test_runs_of_0_9_get_clear_answers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    install(unpack_release("0.9.0", tmp_path / "old"))
    daemon = RealDaemon(tmp_path / "d")
    env = {name: value for name, value in os.environ.items() if not name.startswith("FFD_")}
    user = User(env | {"FFD_ADDRESS": daemon.address}, tmp_path / "project")
    user.write({"w.yaml": TEXT.replace("NAME", "w") + "code: .\n", "bare.yaml": TEXT.replace("NAME", "bare")})
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path / "site"))
        anyio.run(daemon.start)
    try:
        user.run("w.yaml", "-p", "x=5")
        user.run("bare.yaml")
    finally:
        daemon.stop()

    anyio.run(daemon.start)
    try:
        assert "ffd run FILE --from w.1" in user.refused("--from", "w")
        assert "--document" in user("describe", "w", "--source", code=7).stderr
        assert "has no code snapshot" in user("code", "get", "bare", "../bare", code=6).stderr
        assert "run w.yaml --from w.1 --code ." in user("code", "get", "w", "../second").stderr
        user.at(tmp_path / "second").run("w.yaml", "--from", "w.1", "--code", ".", "-p", "y=2")
        assert user("logs", "w.2").stdout == "5 2\n"
    finally:
        daemon.stop()


def test_the_source_follows_a_run_into_a_backup_and_the_archive(tmp_path_factory: pytest.TempPathFactory) -> None:
    home = tmp_path_factory.mktemp("history")
    settings = f'daemon.state_dir = "{home}/d"\n'
    text = TEXT.replace("NAME", "w")
    with team_daemon(home, settings) as users:
        users["ana"].write({"w.yaml": text})
        users["ana"].run("w.yaml", "-p", "x=5")
        users["owner"]("backup", "create", home / "backups", "--config", home / "ffd.toml")
    users["owner"]("restore", home / "backups", "--config", home / "ffd.toml", "--replace")

    with team_daemon(home, settings + "archive.enabled = true\nretention.success_ms = 1\n") as users:
        bo = users["bo"]
        eventually(lambda: json.loads(bo("describe", "w.1", "-o", "json").stdout)["workflow"]["archived"])
        assert bo("describe", "w.1", "--source").stdout == text
        repeat = bo.run("--from", "w.1", "-p", "y=3")
        assert repeat["params"] == {"x": 5, "y": 3}
