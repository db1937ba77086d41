"""Test restores that the operator makes without `ffd restore`, with real daemons and an external blob store."""

import os
import shutil
import sqlite3
import subprocess
import sys
from contextlib import closing
from pathlib import Path

import pytest
from support.backup.installation import Installation
from support.waiting import eventually

pytestmark = pytest.mark.slow


@pytest.fixture
def site(home: Path):
    (home / "bucket").mkdir()
    with Installation(home, blobs={"url": f"file://{home}/bucket"}) as site:
        yield site


def copy_database(site: Installation) -> Path:
    (copy := site.home / "copy").mkdir()
    with closing(sqlite3.connect(site.state / "ffd.db")) as db, closing(sqlite3.connect(copy / "ffd.db")) as target:
        db.backup(target)
    return copy


def delete_database(site: Installation) -> None:
    for path in (*site.state.glob("ffd.db*"), *site.state.glob("high-water*")):
        path.unlink()


@pytest.mark.full
def test_a_log_that_was_shipped_after_the_backup_and_then_lost_is_missing(site: Installation) -> None:
    site.start()
    site.ffd("wait", site.submit("w", {"lost": {"run": "echo a"}, "kept": {"run": "echo b"}, "quiet": {"run": "true"}}))
    copy = copy_database(site)
    site.stop()
    site.configure(cold_logs={"store": "blobs", "interval_ms": 50})
    site.start()
    eventually(lambda: not list(site.state.glob("runs/1/*.log")), what="the logs to be shipped")
    site.stop()
    delete_database(site)
    shutil.copy(copy / "ffd.db", site.state)
    shutil.rmtree(next(site.home.glob("bucket/logs/*/1/lost.0.1")))
    site.start()
    assert "missing" in site.ffd("logs", "w.1/lost", code=7).stderr
    assert "missing" in site.ffd("metrics", "w.1/lost", code=7).stderr
    assert site.ffd("logs", "w.1/kept").stdout == "b\n"
    assert site.ffd("logs", "w.1/quiet").stderr == "-- no output --\n"


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("backup", ["database", "snapshot"])
def test_a_daemon_without_settings_does_not_hide_a_restore(site: Installation, backup: str) -> None:
    site.start()
    site.run("w", "true")
    site.stop()
    copy = copy_database(site)
    if backup == "snapshot":
        shutil.copytree(site.state, copy, symlinks=True, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.sock"))
    site.start()
    lost = [site.json("get", site.run("w", "true")) for _ in range(2)]
    site.ffd("retry", "w.1/t", "--yes")
    site.ffd("wait", "w.1")
    site.stop()
    site.state.rename(site.home / "lost")
    copy.rename(site.state)
    for _ in range(4):  # more commits than were lost
        command = [sys.executable, "-m", "ffd.cli.main", "run", "workflow.json"]
        subprocess.run(command, env={**os.environ, "FFD_STATE": str(site.state)}, check=True, capture_output=True)
    site.start()
    site.ffd("retry", "w.1/t", "--yes")
    site.ffd("wait", "w.1")
    listed = site.json("ls")
    assert len(listed) == 5
    for field in ("id", "handle"):
        assert not {each[field] for each in lost} & {each[field] for each in listed}
    assert site.json("items", "w.1/t")[0]["attempt"] == 1001
    site.ffd("fsck")


@pytest.mark.full
def test_a_new_database_does_not_index_the_archive_of_others(site: Installation) -> None:
    def is_indexed() -> bool:
        with closing(sqlite3.connect(site.state / "ffd.db")) as db:
            lineage = db.execute("SELECT row FROM meta WHERE name = '~lineage'").fetchone()
        return bool(lineage) and b"reindex" not in lineage[0]

    site.configure(archive={"enabled": True}, retention={"success_ms": "1ms"})
    (site.home / "other").mkdir()
    with Installation(site.home / "other", **site.tables) as other:
        for each, names in ((site, ["own"]), (other, ["foreign"] * 2)):
            each.start()
            for name in names:
                each.run(name, "true")
        eventually(lambda: len(site.json("ls", "--archived") + other.json("ls", "--archived")) == 3, what="the archive")
    site.stop()
    mark = (site.state / "runs/mark").read_bytes()
    for flags, expected in (((), []), (("--accept-loss",), ["own"])):
        delete_database(site)
        (site.state / "runs/mark").write_bytes(mark)
        site.start(*flags)
        eventually(is_indexed)
        assert [each["name"] for each in site.json("ls", "--archived")] == expected
        site.stop()
