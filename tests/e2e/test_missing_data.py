"""Lose logs, curves, events and artifacts in each way, and check that commands say so and fail."""

import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
from contextlib import asynccontextmanager, closing
from pathlib import Path

import anyio
import pytest
from click.testing import CliRunner
from support.scripts import PYTHON

import ffd
from ffd.cli.main import main
from ffd.client.client import Client
from ffd.daemon import bootstrap
from ffd.daemon.jobs.retention import Retention
from ffd.host.config import settings
from ffd.testing.postgres import new_database

pytestmark = [pytest.mark.slow, pytest.mark.safety]
POSTGRES = pytest.param("postgres", marks=pytest.mark.postgres)
COLD = '[cold_logs]\nstore = "blobs"\ninterval_ms = 50\n'
ARCHIVE = "[archive]\nenabled = true\n[cold_logs]\ninterval_ms = 50\n"
TRAIN = f"{PYTHON} -c 'import ffd; ffd.progress(1, loss=0.5)'; echo hello; echo weights > m"
TASKS = {"t": {"run": TRAIN, "artifacts": {"m": {"path": "m", "store": True}}}, "quiet": {"run": "true"}}


@pytest.fixture(autouse=True)
def submit_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep the tasks' files out of the source directory."""
    monkeypatch.chdir(tmp_path)


class Site:
    def __init__(self, directory: Path) -> None:
        self.directory, self.state, self.config = directory, directory / "state", directory / "ffd.toml"
        self.base = f'[telemetry]\nlog_level = "error"\n[daemon]\nstate_dir = "{self.state}"\n'

    def configure(self, tables: str):
        self.config.write_text(self.base + tables)
        return settings.load(self.base + tables, "")

    @asynccontextmanager
    async def daemon(self, tables: str = ""):
        async with bootstrap.running(self.configure(tables)) as running:
            yield running

    async def ffd(self, *arguments: str, code: int = 0):
        env = {"FFD_STATE": str(self.state), "FFD_ADDRESS": None}
        result = await anyio.to_thread.run_sync(lambda: CliRunner().invoke(main, arguments, env=env))
        assert result.exit_code == code, (result.stdout, result.stderr, result.exception)
        return result

    async def fsck(self, code: int = 0) -> str:
        return (await self.ffd("fsck", "--config", str(self.config), code=code)).stdout

    async def doctor(self) -> list[str]:
        arguments = ("doctor", "--config", str(self.config), "-o", "json")
        result = await anyio.to_thread.run_sync(lambda: CliRunner().invoke(main, arguments))
        return [row["verdict"] for row in json.loads(result.stdout) if row["check"] == "history"]

    async def run(self, tasks=TASKS, **fields) -> None:
        (self.directory / "w.json").write_text(json.dumps({"name": "w", "tasks": tasks, **fields}))
        await self.ffd("submit", str(self.directory / "w.json"))
        await self.ffd("wait", "w")

    async def until_none(self, pattern: str) -> None:
        with anyio.fail_after(120):
            while list(self.state.glob(pattern)):
                await anyio.wait_all_tasks_blocked()

    async def until_shipped(self) -> None:
        for suffix in ("log", "metrics"):
            await self.until_none(f"runs/*/*.{suffix}")

    async def expect_history(self) -> None:
        assert (await self.ffd("logs", "w.1/t")).stdout == "hello\n"
        assert "0.5" in (await self.ffd("metrics", "w.1", "-o", "csv")).stdout

    async def expect_missing(self, words: str) -> None:
        for options in (("w.1",), ("w.1", "--grep", "x"), ("w.1/t", "--tail", "1"), ("--grep", "x")):
            result = await self.ffd("logs", *options, code=7)
            assert result.stdout == "" and words in result.stderr and "no matches" not in result.stderr
        for options in ((), ("--name", "loss")):
            errors = (await self.ffd("metrics", "w.1", *options, code=7)).stderr
            assert "missing" in errors and "no metrics found" not in errors


@pytest.fixture
def site():
    with tempfile.TemporaryDirectory(prefix="ffd-") as directory:  # short, because it holds a socket
        yield Site(Path(directory))


async def sweep(running) -> int:
    daemon = running.daemon
    return await Retention(daemon._deps, daemon.engine, daemon.shipper).sweep()


@pytest.mark.ci_cases(1)
@pytest.mark.anyio
@pytest.mark.parametrize("store", ["sqlite", POSTGRES])
async def test_changed_settings_do_not_make_history_look_empty(site: Site, store: str) -> None:
    if store == "postgres":
        dsn = await anyio.to_thread.run_sync(new_database, "missing")
        site.base += f'store = "postgres"\n[local]\nallow_shared_store = true\n[postgres]\ndsn = "{dsn}"\n'
    async with site.daemon(ARCHIVE) as running:
        await site.run()
        await site.run({"t": {"run": "true"}}, ttl="1ms")
        await site.until_shipped()
        await sweep(running)
        await site.expect_history()
        assert (await site.ffd("logs", "w.1/quiet")).stderr == "-- no output --\n"
        assert (await site.fsck(), await site.doctor()) == ("", ["ok"])

    (site.directory / "other").mkdir()
    async with site.daemon(f'{ARCHIVE}[blobs]\nurl = "file://{site.directory}/other"\n'):
        await site.expect_missing("missing from the cold store")
        assert "lacks 1 stored artifact" in (await site.ffd("artifact", "ls", "w.1", code=7)).stderr
        problems = await site.fsck(code=1)
        assert all(name in problems for name in ("artifact m of w.1", "w.2 (archive/", "w.1/t[0]#1", "w.1/t-metrics"))
        assert await site.doctor() == ["fail"] * 3

    async with site.daemon("[archive]\nenabled = false\n") as running:
        await site.expect_missing("moved to a cold store")
        assert (await site.ffd("logs", "w.1/quiet")).stderr == "-- no output --\n"
        async with await Client.connect(running.address) as client:
            chunk = await client.read_log("w.1", "t")
        assert (chunk.dropped_bytes, chunk.dropped_reason, chunk.eof) == (6, "missing", True)
        assert "neither cold_logs.store nor archive.enabled" in await site.fsck(code=1)
    if store == "sqlite":
        await site.expect_missing("moved to a cold store")  # without a daemon

    async with site.daemon(f'{COLD}ttl_ms = "1ms"\n'):
        await site.until_none("blobs/logs/*/1/*")
        for command in ("logs", "metrics"):
            errors = (await site.ffd(command, "w.1/t")).stderr
            assert "have expired" in errors and "no metrics found" not in errors
        assert await site.fsck() == ""


@pytest.mark.ci_cases(1)
@pytest.mark.anyio
@pytest.mark.parametrize("case", ["this release", "an earlier release", "two candidates"])
async def test_a_backup_from_before_cold_logs_finds_them_again(site: Site, case: str) -> None:
    backup, has_id = site.directory / "backup.db", case == "this release"
    async with site.daemon():
        await site.run()
    with closing(sqlite3.connect(site.state / "ffd.db")) as db, closing(sqlite3.connect(backup)) as copy:
        if not has_id:
            with db:
                db.execute("DELETE FROM meta WHERE name LIKE '~logs/%'")
        db.backup(copy)
    async with site.daemon(ARCHIVE):
        await site.until_shipped()
    for path in (*site.state.glob("ffd.db*"), *site.state.glob("high-water*")):
        path.unlink()
    shutil.copy(backup, site.state / "ffd.db")
    if not has_id:
        assert "lacks the ID" in await site.fsck(code=1)
    async with site.daemon():
        await site.expect_missing("moved to a cold store")
    if case == "two candidates":
        (old,) = site.state.glob("blobs/logs/*")
        shutil.copytree(old, old.with_name("another"))
        async with site.daemon(ARCHIVE) as running:
            await running.daemon.shipper.ship_all(running.daemon.engine.term, [])
            await site.expect_missing("run `ffd fsck`")
        problem = next(line for line in (await site.fsck(code=1)).splitlines() if old.name in line)
        old.rename(old.with_name(problem.rpartition(":")[0].split()[-1]))
    async with site.daemon(ARCHIVE) as running:
        await sweep(running)
        await running.daemon.shipper.ship_all(running.daemon.engine.term, [])
        await site.expect_history()
        assert (await site.ffd("logs", "w.1/quiet")).stderr == "-- no output --\n"
        assert await site.fsck() == ""
        if has_id:  # the sweep has recorded the sizes again
            shutil.rmtree(next(site.state.glob("blobs/logs/*/1/t-metrics.0.1")))
            assert "missing" in (await site.ffd("metrics", "w.1/t", code=7)).stderr
            assert "w.1/t-metrics" in await site.fsck(code=1)


@pytest.mark.anyio
async def test_a_lost_log_directory_is_not_an_empty_log(site: Site, capsys) -> None:
    async with site.daemon() as running:
        await site.run()
        await site.expect_history()
        assert "no metrics found" in (await site.ffd("metrics", "w.1/quiet")).stderr
        shutil.rmtree(site.state / "runs/1")
        await site.expect_missing("no longer in the daemon's log directory")
        async with await Client.connect(running.address) as client:
            assert (await client.read_log("w.1", "t")).dropped_reason == "missing"
            assert (await client.read_log("w.1", "t", rank=3)).dropped_reason == ""
        assert await anyio.to_thread.run_sync(lambda: ffd.connect(running.address).run("w.1")["t"].logs()) == ""
        assert "missing output in the log of w.1/t[0]#1:0: its file" in capsys.readouterr().err


@pytest.mark.anyio
async def test_an_export_reports_the_events_that_retention_removed_first(site: Site) -> None:
    export, quick = ("events", "--export", "--mark", str(site.directory / "mark")), {"t": {"run": "true"}}
    async with site.daemon() as running:
        await site.run(quick, ttl="1ms")
        await site.ffd(*export)
        assert await sweep(running) == 1
        await site.ffd(*export)  # it had these events
        await site.run(quick, ttl="1ms")
        await site.run(quick)
        assert await sweep(running) == 1
        position = (site.directory / "mark").read_text().strip()
        await site.ffd("events", "--export", "--since", position, "--project", "other")
        result = await site.ffd(*export, code=7)
        assert "events are missing" in result.stderr and '"w.3"' in result.stdout
        assert (await site.ffd(*export)).stdout == ""
        await site.ffd("events", "--export")


@pytest.mark.ci_cases(1)
@pytest.mark.anyio
@pytest.mark.parametrize("ttl", ["", 'ttl_ms = "1ms"'], ids=["archived", "deleted"])
async def test_a_full_disk_with_an_archive_is_freed(site: Site, ttl: str) -> None:
    site.state.mkdir()
    mount = ["mount", "-t", "tmpfs", "-o", "size=40m", "tmpfs", str(site.state)]
    if os.geteuid() or not shutil.which("mount") or (await anyio.run_process(mount, check=False)).returncode:
        pytest.skip("cannot mount a small file system to fill")
    write = "head -c 3000000 /dev/urandom > $FFD_RUN_DIR/ckpt; head -c 2000000 /dev/urandom | base64"
    try:
        async with site.daemon():
            for _ in range(3):
                await site.run({"t": {"run": write}})
        (site.state / "filler").write_bytes(bytes(shutil.disk_usage(site.state).free - 300_000))
        tables = f'[retention]\nsuccess_ms = "1ms"\n[archive]\nenabled = true\n{ttl}\n{COLD}'
        async with site.daemon(tables) as running:
            assert await sweep(running) == 3
            assert shutil.disk_usage(site.state).free > 9_000_000
            if not ttl:
                assert len((await site.ffd("logs", "w.1")).stdout) > 2_600_000
    finally:
        await anyio.run_process(["umount", "--lazy", str(site.state)], stderr=subprocess.DEVNULL)


@pytest.mark.anyio
async def test_every_reader_is_told_of_a_truncated_middle(site: Site, capsys) -> None:
    async with site.daemon() as running:
        await site.run({"t": {"run": r"printf 'one\nloss=NaXXXXN done\n'"}})
        (log,) = site.state.glob("runs/1/**/*.log")
        log.with_suffix(".dropped").write_text("11 15")
        text, notice = "one\nloss=Na\nN done\n", "4 bytes dropped from the log of "
        for options, expected in (((), text), (("--tail", "3"), text), (("--grep", "NaN"), "")):
            result = await site.ffd("logs", "w.1", *options)
            assert result.stdout == expected and result.stderr.count(notice) == 1
        run = await anyio.to_thread.run_sync(lambda: ffd.connect(running.address).run("w.1"))
        for read, expected in ((run.logs, text), (lambda: list(run.follow()), text.splitlines())):
            assert await anyio.to_thread.run_sync(read) == expected
            assert capsys.readouterr().err.count(notice) == 1


@pytest.mark.anyio
async def test_the_sdk_reads_a_run_whose_task_names_would_not_fit_in_a_cursor(site: Site) -> None:
    site.base += 'runtime = "virtual"\n'
    names = [f"{'t' * 50}{number}" for number in range(150)]
    async with site.daemon() as running:
        await site.run({name: {"run": "true", "env": {"VIRTUAL_LOG": "hi"}} for name in names})
        lines = await anyio.to_thread.run_sync(lambda: list(ffd.connect(running.address).run("w.1").follow()))
    assert sorted(lines) == sorted(f"{name}[0]#1:0 | hi" for name in names)
