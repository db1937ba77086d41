"""Test `ffd backup` and `ffd restore` on a stored state, without a running daemon unless a test starts one."""

import json
import os
import random
import shutil
import sqlite3
import subprocess
from contextlib import closing
from pathlib import Path

import msgspec
import pytest
from support.backup.installation import Installation, small_disk, tree
from support.waiting import eventually

from ffd.core.storage_format import FORMAT
from ffd.daemon.backup import database, layout, repository, restore, sources
from ffd.plugins.secrets.keys import Keyring
from ffd.plugins.secrets.stored import StoredSecret
from ffd.plugins.store.statedir import FileLock
from ffd.testing.postgres import new_database

STORED = Path(__file__).parent.parent / "stored"
SEGMENTS = "blobs/logs/abcd/{}/t.0.1/0"


def load_database(state: Path, version: int) -> None:
    state.mkdir(exist_ok=True)
    with closing(sqlite3.connect(state / "ffd.db")) as db:
        db.executescript("PRAGMA synchronous = OFF;" + (STORED / f"format-{version}.sql").read_text())
        db.execute(f"PRAGMA user_version = {version}")
        db.execute("PRAGMA journal_mode = WAL")


def write(path: Path, content: bytes = b"x") -> Path:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    return path


def query(path: Path, sql: str, *parameters: object) -> list:
    with closing(sqlite3.connect(path)) as db, db:
        return db.execute(sql, parameters).fetchall()


def files_of(state: Path) -> dict[str, object]:
    runs = {name: each for name, each in tree(state / "runs").items() if name[0].isdigit()}
    blobs = {name: each[0] for name, each in tree(state / "blobs").items() if isinstance(each, tuple)}
    return runs | {name: content for name, content in blobs.items() if not name.startswith("marks/")}


@pytest.fixture
def site(home: Path, monkeypatch):
    """Return an installation with a database and some files. `done` is a finished workflow, and `live` is not."""
    monkeypatch.setattr(sources, "RECENT_NS", -(10**9))
    with Installation(home) as site:
        load_database(site.state, 7)
        query(site.state / "ffd.db", f"PRAGMA user_version = {FORMAT}")  # as this release's first commit does
        ids = dict(query(site.state / "ffd.db", "SELECT live, min(id) FROM workflows GROUP BY live"))
        site.done, site.live = (site.state / f"runs/{ids[live]}" for live in (0, 1))
        write(site.done / "t.0.1.log", b"first\n")
        write(site.live / "t.0.1.log", b"running\n")
        write(site.state / "blobs/projects/p/_sha256" / ("a" * 64), os.urandom(300_000))
        yield site


def back_up(site: Installation, *flags: str) -> dict:
    return site.json("backup", "create", "b", *flags)


def damage(site: Installation, *flags: str) -> list[str]:
    """Return what `verify` finds, except that the stored databases come without their blobs."""
    faults = site.json("backup", "verify", "b", *flags, code=None)["faults"]
    return [fault for fault in faults if not fault.startswith("in this backup, ")]


def restored(site: Installation, *flags: str) -> Path:
    """Restore to a new state directory, and return it."""
    state = site.home / f"restored-{len(list(site.home.glob('restored-*')))}"
    site.ffd("restore", "b", "--state", state, *flags)
    return state


def after_snapshot(monkeypatch, action, before=lambda: None) -> None:
    take_snapshot = database.take_snapshot

    async def wrapped(*arguments):
        before()
        await take_snapshot(*arguments)
        action()

    monkeypatch.setattr(database, "take_snapshot", wrapped)


# ------------------------------------------------------------------------------------------------------ round trips


def test_every_kind_of_file_comes_back(site: Installation) -> None:
    write(site.done / "run/empty", b"")
    write(site.done / "run" / os.fsdecode(b"not \xff UTF-8\n")).chmod(0o751)
    write(site.done / "run/large", os.urandom(1 << 20) * 9)
    write(site.done / "run/.hidden/read-only/file").parent.chmod(0o500)
    (site.done / "run/nothing").mkdir()
    (site.done / "run/outside").symlink_to(site.home)
    (site.done / "run/broken").symlink_to("missing")
    os.mkfifo(site.done / "run/pipe")
    with (site.done / "long.0.1.log").open("wb") as log:
        log.write(b"start")
        log.seek(20 << 20)
        log.write(b"end")
    assert back_up(site)["bytes"] < 12 << 20
    state = restored(site)
    assert files_of(state) == files_of(site.state)
    assert (state / "runs" / site.done.name / "long.0.1.log").stat().st_blocks < 1_000
    assert not damage(site)
    assert list((site.home / "tmp").iterdir()) == []
    assert all(not path.stat().st_mode & 0o077 for path in (site.home / "b", *(site.home / "b").iterdir()))


@pytest.mark.parametrize("version", [1, 3, 5, 6])
def test_a_database_of_an_earlier_format_keeps_its_format_so_that_an_upgrade_can_be_undone(home, version) -> None:
    site = Installation(home)
    load_database(site.state, version)
    back_up(site)
    assert not damage(site)
    for state in (site.state, restored(site)):
        assert query(state / "ffd.db", "PRAGMA user_version") == [(version,)]


@pytest.mark.postgres
def test_a_backup_moves_between_sqlite_and_postgres(site: Installation) -> None:
    rows = "SELECT * FROM workflows JOIN story ON story.workflow = id ORDER BY id, story.number, idx"
    back_up(site)
    site.configure(daemon={"store": "postgres"}, postgres={"dsn": new_database("backup")})
    site.ffd("restore", "b")
    site.ffd("fsck", "--no-blobs")  # the stored database comes without its blobs
    assert "would replace the Postgres database" in site.ffd("restore", "b", code=7).stderr
    (kept,) = site.json("restore", "b", "--replace")["kept"]
    back_up(site)
    assert not damage(site)
    site.configure(daemon={})
    original = query(site.state / "ffd.db", rows)
    assert query(restored(site) / "ffd.db", rows) == query(Path(kept, "ffd.db"), rows) == original


@pytest.mark.slow
def test_the_stored_example_of_format_1_restores(home: Path) -> None:
    shutil.copytree(STORED / "backup-format-1", home / "b")
    with Installation(home, cold_logs={"store": "blobs"}) as site:
        assert site.json("backup", "verify", "b")["faults"] == []
        site.ffd("restore", "b")
        site.start()
        assert site.ffd("logs", "first.1").stdout == "the first log\n"
        assert site.ffd("logs", "second.1").stdout == "the second log\n"
        assert os.readlink(site.state / "runs/1/run/link") == "file"
        assert site.ffd("logs", site.run("third", "test $KEY = example && echo ok", secrets={"KEY": "a/b"})).stdout


# ------------------------------------------------------------------------------------------------------ incremental


def test_a_later_backup_reads_and_writes_only_what_is_new(site: Installation, monkeypatch) -> None:
    first, original = back_up(site), files_of(site.state)
    read, copy_file = [], sources.copy_file
    monkeypatch.setattr(sources, "copy_file", lambda path, *a, **k: read.append(path) or copy_file(path, *a, **k))
    log = site.done / "t.0.1.log"
    times = log.stat()
    while log.stat().st_ctime_ns == times.st_ctime_ns:
        os.utime(write(log, b"other\n"), ns=(times.st_atime_ns, times.st_mtime_ns))  # the same size and time
    assert back_up(site)["written_bytes"] < 2_000
    assert read == [f"runs/{site.done.name}/t.0.1.log".encode(), b"ffd.db"]
    assert files_of(restored(site)) == files_of(site.state)
    assert files_of(restored(site, "--name", first["name"])) == original


def blobs_of(state: Path) -> dict[str, object]:
    return {name: content for name, content in files_of(state).items() if name.startswith("projects/")}


def add_blob(site: Installation) -> Path:
    return write(site.state / "blobs/projects/p/_sha256" / os.urandom(32).hex(), os.urandom(1_000))


@pytest.mark.safety
@pytest.mark.parametrize("seed", range(2))
def test_backups_without_blobs_lose_none_whichever_backups_are_deleted(site, monkeypatch, seed: int) -> None:
    monkeypatch.setattr(repository, "ABANDONED_MS", -60_000)
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    rng, saved, read, copy_file = random.Random(seed), {}, [], sources.copy_file
    monkeypatch.setattr(sources, "copy_file", lambda path, *a, **k: read.append(path) or copy_file(path, *a, **k))
    for has_blobs in (*rng.sample([True, False, False], 3), False, True, False, False):
        add_blob(site)
        back_up(site, *([] if has_blobs else ["--no-blobs"]))
        saved = blobs_of(site.state) if has_blobs else saved
        assert sum(path.startswith(b"blobs/") for path in read) == len(saved), "each blob is read once"
        for manifest in sorted((site.home / "b/backups").iterdir())[: -rng.choice([1, 1, 2])]:
            manifest.unlink()
    assert blobs_of(restored(site)) == blobs_of(restored(site, "--blobs-only")) == saved
    assert "blob store" in site.json("backup", "verify", "b")["omitted"][0]
    write(site.state / "blobs" / min(saved), b"written again")
    present = blobs_of(site.state)
    assert "ffd fsck" in site.ffd("restore", "b", "--replace").stderr
    assert blobs_of(site.state) == present


def test_a_backup_without_blobs_does_not_hide_a_slower_one_with_blobs(site: Installation) -> None:
    slow = site.home / "b" / layout.manifest_key(back_up(site)["name"])
    unpublished = slow.rename(site.home / "manifest")
    assert back_up(site, "--no-blobs")["blobs"] == 0
    assert "--no-blobs" in site.ffd("restore", "b", "--blobs-only", code=None).stderr
    unpublished.rename(slow)
    assert blobs_of(restored(site)) == blobs_of(site.state)
    assert back_up(site, "--no-blobs")["blobs"] == 1


def test_a_backup_without_blobs_is_refused_if_it_cannot_keep_the_previous_ones(site: Installation) -> None:
    manifest = site.home / "b" / layout.manifest_key(back_up(site)["name"])
    assert "would drop" in site.ffd("backup", "create", "b", "--no-blobs", "--full", code=7).stderr
    manifest.write_text("{")
    assert "cannot be kept" in site.ffd("backup", "create", "b", "--no-blobs", code=7).stderr


def test_deleting_a_manifest_frees_only_what_no_other_backup_needs(site: Installation, monkeypatch) -> None:
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    gone = write(site.done / "gone", b"only in the first backup")
    first = back_up(site, "--include-keys")
    gone.unlink()
    back_up(site)
    (site.home / f"b/backups/{first['name']}.json").unlink()
    foreign = write(site.home / "b/packs/notes/000001")

    def is_stored() -> bool:
        return any(b"only in the first" in path.read_bytes() for path in site.home.glob("b/packs/*/*"))

    back_up(site)
    assert is_stored()  # it could belong to a backup that is still running
    monkeypatch.setattr(repository, "ABANDONED_MS", -10_000)
    back_up(site)
    assert not is_stored() and foreign.exists()
    for manifest in site.home.glob("b/backups/*"):
        assert not damage(site, "--name", manifest.stem)


# -------------------------------------------------------------------------------------- what changes in the meantime


def test_what_is_deleted_after_the_snapshot_stays_in_the_backup(site: Installation, monkeypatch) -> None:
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES(?, x'31')", f"~logs/workflow/{int(site.done.name):019d}")
    write(site.state / SEGMENTS.format(site.done.name) / "0-5.gz")
    write(site.state / "blobs/archive/0/9-1-1.gz")
    original = files_of(site.state)
    write(site.state / SEGMENTS.format(999) / "0-5.gz")  # the snapshot knows that these logs have been deleted
    after_snapshot(monkeypatch, lambda: [shutil.rmtree(path) for path in (site.done, site.state / "blobs")])
    back_up(site)
    assert files_of(restored(site)) == original


def test_what_a_task_deletes_before_the_snapshot_does_not_come_back(site: Installation, monkeypatch) -> None:
    partial = write(site.live / "run/model.tmp")
    after_snapshot(monkeypatch, lambda: None, before=lambda: partial.rename(partial.with_suffix(".bin")))
    back_up(site)
    assert files_of(restored(site)) == files_of(site.state)


@pytest.mark.parametrize("moment", range(1, 16))
def test_bytes_that_move_from_a_file_through_the_journal_to_segments_are_never_missed(
    site: Installation, monkeypatch, moment: int
) -> None:
    """From one call after the snapshot on, each listing or read of the backup is followed by a step of the shipper."""
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES('~logs/database', ?)", b"abcd")
    segments = site.state / SEGMENTS.format(site.live.name)
    places = [
        site.live / "u.0.1.log",
        site.state / "blobs/logs/abcd/journal/1.gz",
        segments / "0-5.gz",
        segments / "0-9.gz",
    ]
    calls = None

    def start() -> None:
        nonlocal calls
        calls = 0
        write(places[0], b"wanted")

    def then_ship(method):
        async def wrapped(*arguments):
            nonlocal calls
            result = await method(*arguments)
            if (
                calls is not None
                and (calls := calls + 1) >= moment % 8
                and len(places) > 1
                and calls % (1 + moment // 8) == 0
            ):
                write(places[1], b"wanted")
                places.pop(0).unlink()
            return result

        return wrapped

    for name in ("list", "copy"):
        monkeypatch.setattr(sources.DirectorySource, name, then_ship(getattr(sources.DirectorySource, name)))
    after_snapshot(monkeypatch, start)
    back_up(site)
    calls = None
    assert b"wanted" in [each[0] if isinstance(each, tuple) else each for each in files_of(restored(site)).values()]


@pytest.mark.parametrize(("changes_count", "is_named"), [(2, False), (100, True)])
def test_a_checkpoint_that_changes_is_copied_again_or_named(site, monkeypatch, changes_count, is_named) -> None:
    directory, steps, copy = site.live / "t.0.checkpoint", list(range(changes_count)), sources.DirectorySource.copy

    def save() -> None:
        if steps:
            shutil.rmtree(directory, ignore_errors=True)
            write(directory / "latest", write(directory / f"step-{steps.pop()}").name.encode())

    async def copy_and_save(source, listed, writer):
        entry = await copy(source, listed, writer)
        if listed.path.endswith(b"latest"):
            save()
        return entry

    after_snapshot(monkeypatch, save)
    monkeypatch.setattr(sources.DirectorySource, "copy", copy_and_save)
    assert any("kept changing" in each for each in back_up(site)["omitted"]) == is_named
    assert is_named or files_of(restored(site)) == files_of(site.state)
    assert ("may have incomplete checkpoints" in site.ffd("restore", "b", "--replace").output) == is_named


def test_restore_says_where_the_newer_checkpoints_are(site) -> None:
    write(site.live / "t.0.checkpoint" / "step-1")
    back_up(site)
    write(site.live / "t.0.checkpoint" / "step-2")
    output = site.ffd("restore", "b", "--replace").output
    (newer,) = site.state.rglob("step-2")
    assert f"{newer.parents[2]} may have newer ones ({site.live.name}/t.0.checkpoint)" in output
    assert "newer ones" not in site.ffd("restore", "b", "--replace").output


# ------------------------------------------------------------------------------------------------------------- keys


def test_keys_are_included_only_on_request_and_never_overwritten(site: Installation) -> None:
    key, other = b"k" * 40, b"o" * 40
    write(site.state / "secret.keys", key + b"\n")
    write(site.state / "token.key", b"t" * 32)
    secret = msgspec.msgpack.encode(StoredSecret(Keyring([key]).encrypt("value", ""), "", 0))
    query(site.state / "ffd.db", "DELETE FROM meta WHERE name LIKE '~secret/%'")
    query(site.state / "ffd.db", "INSERT INTO meta VALUES('~secret/p a/b', ?)", secret)
    assert "decrypts stored secrets" in back_up(site)["omitted"][0]
    assert not any(secret in path.read_bytes() for path in site.home.glob("b/*/*/*") for secret in (key, b"t" * 32))
    assert "cannot be decrypted" in site.ffd("restore", "b", "--state", "new").stderr
    write(site.home / "new/secret.keys", other)
    assert "cannot be decrypted" in site.ffd("restore", "b", "--state", "new", "--replace").stderr
    assert "cannot be decrypted" not in site.ffd("restore", "b", "--replace").stderr
    back_up(site, "--include-keys")
    state = restored(site)
    assert (state / "token.key").read_bytes() == b"t" * 32 and (state / "secret.keys").stat().st_mode & 0o777 == 0o600
    write(site.state / "secret.keys", other)
    site.ffd("restore", "b", "--replace")
    assert (site.state / "secret.keys").read_bytes().split() == [other, key]
    site.configure(daemon={"secret_keys_file": str(write(site.home / "provided", other))})
    assert "lacks keys" in site.ffd("restore", "b", "--replace").stderr
    assert (site.home / "provided").read_bytes() == other


def test_a_backup_without_the_settings_of_the_daemon_is_refused(site: Installation) -> None:
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES('~retention/policy', ?)", b'{"tables": ["blobs"]}')
    assert "settings for [blobs]" in site.ffd("backup", "create", "b", code=2).stderr
    site.configure(blobs={})
    write(site.state / "high-water-postgres", b"1000 00\n")
    assert "last used with the postgres store" in site.ffd("backup", "create", "b", code=2).stderr
    assert not any(path.is_file() for path in (site.home / "b").rglob("*"))


def test_the_output_says_that_clickhouse_is_left_out(site: Installation) -> None:
    site.configure(cold_logs={"store": "clickhouse", "url": "http://127.0.0.1:1/db"})
    assert "ClickHouse" in site.ffd("backup", "create", "b").stdout


# --------------------------------------------------------------------------------------------------- existing state


def test_nothing_is_replaced_without_the_flag_and_nothing_is_destroyed_with_it(site: Installation) -> None:
    back_up(site)
    original = files_of(site.state)
    write(site.done / "t.0.1.log", b"another execution\n")
    write(site.state / "ffd.db", b"damaged" * 1_000)
    lost = write(site.state / "runs/999/t.0.1.log")
    changed = files_of(site.state)
    error = site.ffd("restore", "b", code=7).stderr
    assert "the database in" in error and "the files of 1 run" in error
    assert files_of(site.state) == changed and not (site.state / "restoring").exists()
    old_database, old_runs = map(Path, site.json("restore", "b", "--replace")["kept"])
    assert (old_database / "ffd.db").read_bytes() == b"damaged" * 1_000
    assert (old_runs / site.done.name / "t.0.1.log").read_bytes() == b"another execution\n"
    shutil.rmtree(lost.parent)
    assert files_of(site.state) == original
    site.ffd("fsck", "--no-blobs")  # the stored database comes without its blobs


def test_the_directory_of_a_task_that_still_runs_is_kept(site: Installation) -> None:
    back_up(site)
    log = write(site.live / "t.0.1.log", b"running\nstill running\n")
    write(site.state / f"runs/live/{site.live.name}.t.0.1.0", b"start\n")
    site.ffd("restore", "b", "--replace")
    assert log.read_bytes() == b"running\nstill running\n"


def test_the_tasks_and_files_of_another_database_are_not_taken_for_the_backups(site: Installation) -> None:
    back_up(site)
    original = files_of(site.state)
    write(site.live / "t.0.1.log", b"another database's\n")
    write(site.state / "runs/999/t.0.1.log")
    write(site.state / f"runs/live/{site.live.name}.t.0.1.0", b"start\n")
    write(site.state / "runs/mark", b'{"database": "other"}')
    assert "not known to be the backup's" in site.ffd("restore", "b", code=7).stderr
    site.ffd("restore", "b", "--replace")
    assert files_of(site.state) == original


def test_another_database_does_not_become_the_newest_backup_by_accident(site: Installation) -> None:
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES('~lineage', ?)", b'{"id": "lost"}')
    name = back_up(site)["name"]
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES('~lineage', ?)", b'{"id": "empty"}')
    assert "is of another database" in site.ffd("backup", "create", "b", code=7).stderr
    assert site.json("backup", "verify", "b", code=None)["name"] == name
    back_up(site, "--full")
    back_up(site)


def test_the_last_backup_is_the_newest_even_if_the_clock_was_set_back(site: Installation, monkeypatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(layout, "new_name", lambda after: "20990101T235959.999Z-ffffffff")
        back_up(site)
    assert back_up(site)["name"].startswith("20990102T000000.000Z")
    assert back_up(site)["name"] == site.json("backup", "verify", "b", code=None)["name"]


def test_a_running_daemon_stops_a_restore_but_not_one_of_blobs(site: Installation) -> None:
    back_up(site)
    original = files_of(site.state)
    with closing(FileLock(site.state / "leader.lock")) as lock:
        assert lock.acquire()
        assert "stop that daemon" in site.ffd("restore", "b", "--replace", code=7).stderr
        shutil.rmtree(site.state / "blobs")
        assert site.json("restore", "b", "--blobs-only")["blobs"] == 1
        write(next(site.state.glob("blobs/projects/p/*/*")), b"cut")
        assert "another size" in site.ffd("restore", "b", "--blobs-only", code=7).stderr
        site.ffd("restore", "b", "--blobs-only", "--replace")
    assert files_of(site.state) == original


@pytest.mark.slow
@pytest.mark.parametrize("step", ["_put_blobs", "restore_runs", "_restore_keys", "sync_file_system", "finish_restore"])
def test_an_interrupted_restore_keeps_daemons_out_and_can_be_repeated(site: Installation, step: str) -> None:
    back_up(site)
    original = files_of(site.state)
    shutil.rmtree(site.state)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(ZeroDivisionError):
        patch.setattr(restore, step, lambda *_: 1 / 0)
        site.ffd("restore", "b")
    if step == "finish_restore":  # the database is in place by now
        site.daemon = site.spawn("daemon", "run", stderr=subprocess.PIPE, text=True)
        assert "ffd restore" in site.daemon.communicate(timeout=120)[1] and site.daemon.returncode == 2
    assert "ffd restore" in site.ffd("backup", "create", "b", code=2).stderr
    site.ffd("restore", "b")
    assert files_of(site.state) == original
    site.ffd("fsck", "--no-blobs")


# ---------------------------------------------------------------------------------------------- damage and bad input


@pytest.mark.slow
def test_any_damaged_or_missing_pack_is_found_and_never_restored(site: Installation, monkeypatch) -> None:
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    back_up(site)
    for number, pack in enumerate(site.home.glob("b/packs/*/*")):
        content = pack.read_bytes()
        for damage in (pack.unlink, lambda: write(pack, content[:-1] + bytes([content[-1] ^ 1]))):  # noqa: B023
            damage()
            assert pack.name in site.ffd("backup", "verify", "b", code=1).stdout
            assert pack.name in site.ffd("restore", "b", "--state", f"new-{number}", code=7).stderr
            assert not (site.home / f"new-{number}/ffd.db").exists()
        write(pack, content)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_a_damaged_file_changes_no_state_and_can_be_left_out(site: Installation, monkeypatch, is_deleted) -> None:
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    back_up(site)
    expected, blob = files_of(site.state), next(site.state.glob("blobs/projects/p/*/*"))
    for pack in site.home.glob("b/packs/*/*"):
        if pack.read_bytes() in (b"first\n", blob.read_bytes()):
            pack.unlink() if is_deleted else write(pack, bytes(pack.stat().st_size))
    blob.unlink()
    write(site.done / "t.0.1.log", b"newer\n")
    before = tree(site.state / "runs")
    assert "--skip-damaged" in site.ffd("restore", "b", "--replace", code=7).stderr
    assert tree(site.state / "runs") == before
    assert not any((site.state / name).exists() for name in ("restoring", "accepted-loss"))
    assert blob.name in site.ffd("restore", "b", "--blobs-only", "--skip-damaged", code=1).stderr
    warnings = site.ffd("restore", "b", "--state", "new", "--skip-damaged", code=1).stderr
    for name in (f"{site.done.name}/t.0.1.log", f"projects/p/_sha256/{blob.name}"):
        assert f"{name} was not restored" in warnings
        del expected[name]
    assert files_of(site.home / "new") == expected


def test_a_new_backup_does_not_depend_on_lost_or_damaged_data(site: Installation, monkeypatch) -> None:
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    back_up(site)
    min(site.home.glob("b/packs/*/*")).unlink()
    assert "has lost the data of 1 file" in back_up(site)["warnings"][0]
    assert not damage(site)
    write(max(site.home.glob("b/backups/*")), b"{")
    assert "damaged" in site.ffd("backup", "verify", "b", code=1).stdout
    assert "copied again" in back_up(site)["warnings"][0]
    for pack in site.home.glob("b/packs/*/*"):
        if pack.stat().st_size == 300_000:
            write(pack, bytes(300_000))
    back_up(site, "--full")
    assert not damage(site)


def test_verify_checks_the_database(site: Installation) -> None:
    query(site.state / "ffd.db", "UPDATE story SET at_ms = 1, events = x'90'")
    back_up(site)
    assert "commit" in site.ffd("backup", "verify", "b", code=1).stdout


@pytest.mark.slow
def test_verify_finds_every_blob_that_the_database_names_and_the_backup_lacks(home: Path) -> None:
    with Installation(home, archive={"enabled": True}, cold_logs={"interval_ms": 50}) as site:
        site.start()
        task = {"run": "echo hello | tee m", "artifacts": {"m": {"path": "m", "store": True}}}
        site.ffd("wait", site.submit("old", {"t": {"run": "echo old"}}, ttl="1ms"))
        write(home / "code/main.py")
        site.ffd("wait", site.submit("w", {"t": task}, code="code"))
        write(home / "code/main.py", b"scheduled")
        site.ffd("schedule", "set", "daily", "workflow.json", "--cron", "0 0 1 1 *")
        eventually(
            lambda: site.json("ls", "--archived") and not list(site.state.glob("runs/*/*.log")), what="the archive"
        )
        site.stop()
    back_up(site)
    site.ffd("backup", "verify", "b")
    blobs = [path for name in ("logs", "archive", "projects") for path in site.state.glob(f"blobs/{name}/**/*")]
    faults = []
    for blob in (path for path in blobs if path.is_file() and path.parent.name != "journal"):
        blob.rename(home / "lost")
        back_up(site)
        faults += site.json("backup", "verify", "b", code=1)["faults"]
        (home / "lost").rename(blob)
    names = sorted(fault.partition(": ")[2].partition(" (")[0] for fault in faults)
    code = ["the code of the schedule daily", "the code of w.1"]
    assert names == ["artifact m of w.1", "old.1", "old.1/t[0]#1:0", *code, "w.1/t[0]#1:0"]
    shutil.rmtree(site.state / "blobs/logs")
    site.configure(cold_logs={"store": "clickhouse", "url": "http://127.0.0.1:1/db"})
    back_up(site)
    site.ffd("backup", "verify", "b")


def test_a_backup_warns_if_the_blob_store_has_lost_logs(site: Installation) -> None:
    query(site.state / "ffd.db", "REPLACE INTO meta VALUES(?, x'31')", f"~logs/workflow/{777:019d}")
    kept, deleted = (write(site.state / SEGMENTS.format(workflow) / "segment") for workflow in (777, 778))
    back_up(site)
    deleted.unlink()
    assert back_up(site)["warnings"] == []
    kept.unlink()
    assert "lost the logs of 1 run" in back_up(site)["warnings"][0]


def test_a_newer_format_is_refused(site: Installation) -> None:
    manifest = site.home / f"b/backups/{back_up(site)['name']}.json"
    manifest.write_text(json.dumps({"format": layout.FORMAT + 1}))
    assert "run the version that wrote" in site.ffd("restore", "b", "--state", "new", code=7).stderr


@pytest.mark.parametrize("path", [b"../x", b"/x", b"runs/../x", b"runs/..", b"runs/link/x", b"runs/", b"keys/x"])
def test_an_index_cannot_name_a_path_outside_the_state(path: bytes) -> None:
    file = layout.Entry(layout.DATABASE, "file", 0o600, 0, 0, b"", 0, ())
    link = msgspec.structs.replace(file, path=b"runs/link", kind="link", target=b"/")
    assert len(layout.decode_index("n", layout.encode_index([file, link]))) == 2
    with pytest.raises(Exception, match="invalid path"):
        layout.decode_index("n", layout.encode_index([file, link, msgspec.structs.replace(file, path=path)]))


@pytest.mark.parametrize(
    ("command", "code", "message"),
    [
        ("backup create unmounted/b", 7, "cannot write to unmounted/b"),
        ("backup create ffd.toml", 7, "cannot write to ffd.toml"),
        ("backup create state/runs/b", 2, "which the backup copies"),
        ("backup create ftp://bucket/b", 2, "expected a directory"),
        ("backup create s3://key:password@bucket", 2, "BUCKET/PREFIX"),
        ("backup create b --state nowhere", 6, "no daemon has used"),
        ("backup verify nowhere", 6, "has no complete backup"),
        ("restore state", 6, "has no complete backup"),
        ("restore b --name ../x", 6, "has no backup named"),
    ],
)
def test_bad_input_gets_an_error(site: Installation, command: str, code: int, message: str) -> None:
    back_up(site)
    error = site.ffd(*command.split(), code=code).stderr
    assert message in error and "password" not in error


@pytest.mark.parametrize("name", ["ffd.db", "secret.keys"])
def test_a_file_that_cannot_be_examined_is_not_taken_for_a_missing_one(site: Installation, name: str) -> None:
    path = site.state / name
    path.unlink(missing_ok=True)
    path.symlink_to(name)  # Unlike a denied permission, a loop also stops root.
    error = site.ffd("backup", "create", "b", "--include-keys", code=None).stderr
    assert "Too many levels of symbolic links" in error


@pytest.mark.parametrize("name", ["ffd.db", "secret.keys", "token.key"])
def test_a_restore_does_not_replace_a_file_that_it_cannot_examine(site: Installation, name: str) -> None:
    write(site.state / "secret.keys", b"k" * 40)
    write(site.state / "token.key", b"t" * 32)
    back_up(site, "--include-keys")
    path = site.state / name
    path.unlink()
    path.symlink_to(name)
    assert "Too many levels of symbolic links" in site.ffd("restore", "b", "--replace", code=None).stderr
    assert path.is_symlink()


def test_fsck_does_not_take_a_database_that_it_cannot_examine_for_a_missing_one(site: Installation) -> None:
    path = site.state / "ffd.db"
    path.unlink()
    path.symlink_to(path.name)
    assert "Too many levels of symbolic links" in site.ffd("fsck", code=None).stderr


def test_a_full_disk_leaves_earlier_backups_whole_and_no_partial_one(site: Installation, monkeypatch) -> None:
    monkeypatch.setattr(repository, "PACK_BYTES", 1)
    with small_disk(site.home / "b", "4m") as disk:
        back_up(site)
        before = sorted(path for path in disk.rglob("*") if path.is_file())
        for number in range(8):
            write(site.done / f"run/{number}", os.urandom(1 << 20))
        assert "no space is left in b" in site.ffd("backup", "create", "b", code=7).stderr
        assert sorted(path for path in disk.rglob("*") if path.is_file()) == before
        assert not damage(site)
    with small_disk(site.home / "tmp", "16k"):
        assert "TMPDIR" in site.ffd("backup", "create", "b", code=7).stderr
