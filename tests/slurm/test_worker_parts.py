"""Test the parts of the Slurm runtime that need no cluster: the journal, logs, TLS and the lease."""

import asyncio
import os
import random
import ssl
import threading
import time

import pytest

from ffd.core.model import AttemptId
from ffd.plugins.logs.files import FileLogs
from ffd.plugins.runtime.log_truncation import MIN_LIMIT_BYTES, trim
from ffd.plugins.runtime.slurm import journal, protocol, tls
from ffd.plugins.runtime.slurm.guard import Lease
from ffd.plugins.runtime.slurm.log_copy import LogCopies, read_log
from ffd.plugins.runtime.slurm.node_runtime import has_shared_locks
from ffd.plugins.runtime.slurm.preparations import Preparations
from ffd.plugins.runtime.slurm.replicas import Replicas
from ffd.plugins.runtime.slurm.workers import Worker

KEY = (AttemptId(1, "a", 0, 1), 0)


@pytest.mark.parametrize("seed", range(10))
def test_a_journal_survives_restarts_and_incomplete_writes(tmp_path, monkeypatch, seed):
    monkeypatch.setattr(journal, "SPARE_LINES_COUNT", 5)
    rng, path, expected = random.Random(seed), tmp_path / "journal", {}
    saved = journal.Journal(str(path), str)
    for step in range(200):
        changes = {(KEY[0], rng.randrange(6)): rng.choice((None, "", f"node\n{step}")) for _ in range(2)}
        saved.update(changes)
        expected = {key: value for key, value in (expected | changes).items() if value is not None}
        if rng.random() < 0.2:
            line = journal._lines({KEY: "a value that was never complete"})
            with path.open("ab") as file:
                file.write(line[: rng.randrange(len(line) - 4)])
            saved = journal.Journal(str(path), str)
        assert saved.values == expected
    assert len(path.read_bytes().splitlines()) < 100


@pytest.mark.anyio
@pytest.mark.parametrize("seed", range(10))
async def test_a_copied_log_has_only_real_bytes_at_their_offsets_and_its_start_and_end(tmp_path, seed):
    rng, store, output = random.Random(seed), FileLogs(tmp_path), b""
    prefix = tmp_path / "shared"

    async def source(key, offset):
        return read_log(str(prefix), offset)

    copies = LogCopies(store, store.root, MIN_LIMIT_BYTES)
    for step in range(30):
        data = rng.randbytes(rng.choice((10, 5_000, 90_000))).replace(b"\0", b"x")
        output += data
        with open(f"{prefix}.log", "ab") as file:
            file.write(data)
        trim(f"{prefix}.log", MIN_LIMIT_BYTES)
        if rng.random() < 0.2:
            copies = LogCopies(store, store.root, MIN_LIMIT_BYTES)
        if rng.random() < 0.5 or step == 29:
            await copies.copy(KEY, source, len(output))
    chunks = [await store.read(*KEY, 0, 1 << 30)]
    while not chunks[-1].eof:
        chunks.append(await store.read(*KEY, chunks[-1].next_offset, 1 << 30))
    assert all(chunk.data == output[chunk.offset : chunk.next_offset] for chunk in chunks)
    assert (chunks[0].offset, chunks[-1].next_offset) == (0, len(output))
    assert len(chunks[0].data) >= MIN_LIMIT_BYTES // 4 and len(chunks[-1].data) >= MIN_LIMIT_BYTES // 2
    await store.close()


@pytest.mark.anyio
@pytest.mark.parametrize("client", ["same key", "another key", "no key"])
async def test_only_a_peer_with_the_key_is_accepted(tmp_path, client):
    own, other = str(tmp_path / "own"), str(tmp_path / "other")
    tls.create_key(own)
    tls.create_key(other)
    assert os.stat(own).st_mode & 0o777 == 0o600

    def greet(reader, writer):
        protocol.Link(reader, writer).send(protocol.Quit())
        writer.close()

    context = tls.context(own, is_server=False)
    if client != "same key":
        context = ssl.create_default_context(cafile=own)
        context.check_hostname, context.verify_flags = False, ssl.VERIFY_DEFAULT
    if client == "another key":
        context.load_cert_chain(other)
    async with await asyncio.start_server(greet, "127.0.0.1", 0, ssl=tls.context(own, is_server=True)) as server:
        link = protocol.Link(*await asyncio.open_connection(*server.sockets[0].getsockname(), ssl=context))
        (answer,) = await asyncio.gather(link.receive(), return_exceptions=True)
        link.close()
        await asyncio.gather(link.writer.wait_closed(), return_exceptions=True)
    assert answer == protocol.Quit() if client == "same key" else isinstance(answer, OSError)


def test_a_lease_ends_when_its_file_is_deleted(tmp_path):
    lease = Lease(str(tmp_path / "lease"), 0.06)
    assert lease.problem() == ""
    lease.confirm()
    watcher = threading.Thread(target=lease.watch_file)
    watcher.start()
    watcher.join()
    assert lease.problem() == "the daemon has given this worker up"


@pytest.mark.parametrize(
    ("mount", "expected"),
    [
        ("nfs4 rw,local_lock=none", True),
        ("nfs rw,nolock,local_lock=all", False),
        ("lustre rw,flock,lazystatfs", True),
        ("lustre rw,localflock", False),
        ("gpfs rw", False),
        ("dvs rw", False),
        ("fuse.sshfs rw", False),
        ("unheard-of rw", False),
        ("gfs2 rw,localflocks", False),
        ("ceph rw", True),
        ("xfs rw", True),
    ],
)
def test_environments_are_shared_only_where_locks_exclude_other_nodes(mount, expected):
    mounts = f"/dev/a / ext4 rw 0 0\nserver /shared {mount} 0 0\n/dev/b /shared2 gpfs rw 0 0\n"
    assert has_shared_locks("/shared/u/runs", mounts) == expected


def test_a_restarted_daemon_learns_from_the_worker_which_tasks_can_move(tmp_path):
    other = (AttemptId(1, "b", 0, 1), 0)
    worker = Worker("job", "n0", str(tmp_path / "n0"), None)
    journal.Journal(str(tmp_path / "replicas"), str).update({KEY: worker.name, other: worker.name})
    worker.link = object()  # nothing has to be sent again

    async def reconnect():
        replicas = Replicas(
            str(tmp_path), str(tmp_path), {worker.name: worker}, None, print, Preparations(None, print, print)
        )
        replicas.recover()
        worker.inbox.put_nowait(protocol.Status(is_complete=True, checkpointing=[(KEY, True), (other, False)]))
        is_ready = asyncio.Event()
        following = asyncio.create_task(replicas.follow(worker, is_ready.set))
        await asyncio.wait_for(is_ready.wait(), 30)
        following.cancel()

    asyncio.run(reconnect())
    assert worker.replicas == {KEY: True, other: False}


def test_a_worker_that_ignores_a_ping_is_unheard_until_its_next_message(monkeypatch: pytest.MonkeyPatch) -> None:
    def hear(message: object = None) -> None:
        worker.heard_at_s = time.monotonic()

    monkeypatch.setattr("ffd.plugins.runtime.slurm.workers.PING_TIMEOUT_S", 0)
    worker = Worker("job", "n0", "", None)
    worker.is_ready = True
    asyncio.run(worker.ping())
    assert worker.is_unheard
    hear()
    assert not worker.is_unheard
    monkeypatch.setattr(worker, "send", hear)
    asyncio.run(worker.ping())
    assert not worker.is_unheard
