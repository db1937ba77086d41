"""A gang that merges file lists stores exactly what merging its files stores, and stores it once.

The replicas are threads that run the wrapper's code, against blobs in a dictionary.
"""

import json
import os
import re
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha256
from pathlib import Path
from random import Random
from types import SimpleNamespace

import pytest
from support import effort

from ffd.errors import Refusal
from ffd.plugins.runtime.wrapper_report import parse_artifacts
from ffd.portable.checkpoint_dir import CheckpointLink
from ffd.runner.artifacts import gang_store, room, space_wait, store
from ffd.runner.artifacts.gang_store import TEMPORARY
from ffd.runner.function_files import FunctionFiles
from ffd.runner.setup import Setup, StagingError
from ffd.sdk.blob_store import transfer
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.blob_store.manifest import MAGIC, decode_manifest

PHASES = ("listed", "uploaded", "finished")
NAMES = ("a", "a.b", "b", "d", "d/a", "d/b", "d/e/a", "d-e", "f/a", "é")
CHUNK_BYTES = 100


class Client(BlobClient):
    def __init__(self, gang):
        super().__init__("unix:unused", "", "p")
        self.gang = gang

    def _try(self, target, method, route, query, body):
        stored, digest = self.gang.blobs, route.rpartition("/")[2]
        if method == "POST":
            missing = {each: {"url": ""} for each in json.loads(body).get("sizes", ()) if each not in stored}
            return SimpleNamespace(status=200, body=json.dumps({"blobs": missing}).encode())
        if method == "PUT":
            if self.gang.refusals_count:
                self.gang.refusals_count -= 1
                raise Refusal("the quota is used up", code="limit", field="blobs.project_bytes")
            stored[digest] = body
        if method == "DELETE":
            assert stored.pop(digest).startswith(sha256(TEMPORARY + query["key"].encode()).digest())
        if method == "GET":
            self.gang.fetched.append(stored[digest])
        return SimpleNamespace(status=200 if digest in stored else 404, body=stored.get(digest))


class Gang:
    """Replicas with private copies of `out`. With `merges_files`, the phases before the last one pass on nothing."""

    def __init__(self, root, ranks_count, merges_files=False, **plan):
        self.blobs, self.fetched, self.refusals_count, self.merges_files = {}, [], 0, merges_files
        self.sent, self.changed = {phase: {} for phase in PHASES}, threading.Condition()
        self.paths = [root / str(rank) / "out" for rank in range(ranks_count)]
        self.setups = []
        for rank, path in enumerate(self.paths):
            path.parent.mkdir(parents=True)
            fields = {"directory": str(path.parent), "scratch": f"{root}/scratch-{rank}", "shared": None, "idle_s": 0}
            fields |= {"ranks": ranks_count, "python": None, "stored": {"out": ([str(path)], "")}, **plan}
            link = SimpleNamespace(blobs=Client(self), wait_for_gang=lambda *call, rank=rank: self.wait(rank, *call))
            link.phase, link.post = lambda *call: None, lambda *call: {"parts": [{"verdict": "granted"}]}
            env = {f"FFD_{name}": str(rank) for name in ("WORKFLOW", "TASK", "ITEM", "ATTEMPT", "RANK")}
            self.setups.append(Setup(fields, env, link))

    def wait(self, rank, phase, parts=None):
        if self.merges_files and phase != "finished":
            return []
        with self.changed:
            self.sent[phase][rank] = parts or {}
            self.changed.notify_all()
            if not rank:
                assert self.changed.wait_for(lambda: len(self.sent[phase]) == len(self.paths), 20)
                return [self.sent[phase][other] for other in range(1, len(self.paths))]
            if phase == "finished":
                return []
            answers = self.sent[PHASES[PHASES.index(phase) + 1]]
            assert self.changed.wait_for(lambda: 0 in answers, 20)
            return [answers[0]]

    def start(self):
        self.artifacts = [store.locate_artifacts(setup) for setup in self.setups]

    def store(self):
        """Return the lines of each replica."""
        with ThreadPoolExecutor(len(self.paths)) as pool:
            reports = pool.map(store.store_artifacts, self.setups, self.artifacts)
            return [[record.line() for record in records] for records in reports]

    def surplus(self, lines):
        """Return the blobs that are neither part of the artifact nor a message."""
        digest = lines[0][-1].rpartition("/")[2]
        root = self.blobs[digest]
        needed = {digest, *(chunk.digest for chunk in (decode_manifest(root).chunks if root.startswith(MAGIC) else ()))}
        return [data for digest, data in self.blobs.items() if digest not in needed and not data.startswith(b"[[")]


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(transfer, "CHUNK_BYTES", CHUNK_BYTES)


def change(rng: Random, root: Path, has_links: bool) -> None:
    """Write, delete or replace a random entry. Contents repeat, so that replicas often write equal files."""
    path, content = root / rng.choice(NAMES), Random(rng.randrange(2)).randbytes(rng.choice((0, 30, 100, 250)))
    kind = rng.choice(["file"] * 6 + ["executable", "nothing", "nothing", "directory"] + ["link", "pipe"] * has_links)
    target = rng.choice(("a", "b", "d", "d/a", ".", "/outside"))
    if any(os.path.lexists(each) and (each.is_symlink() or not each.is_dir()) for each in path.parents):
        return
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    path.unlink(missing_ok=True)
    if kind != "nothing":
        path.parent.mkdir(parents=True, exist_ok=True)
    if kind in ("file", "executable"):
        path.write_bytes(content)
        path.chmod(0o644 if kind == "file" else 0o755)
        os.utime(path, ns=(0, rng.randrange(1 << 50)))
    elif kind != "nothing":
        {"directory": path.mkdir, "link": lambda: path.symlink_to(target), "pipe": lambda: os.mkfifo(path)}[kind]()


def run_randomly(root: Path, seed: int, merges_files: bool):
    rng, has_links = Random(seed), seed % 3 == 0
    gang, initial_count = Gang(root, rng.randint(2, 4), merges_files), rng.choice((0, 6))
    for path in gang.paths:
        initial = Random(f"initial {seed}")  # Equal times could make a new file look untouched.
        for _ in range(initial_count):
            change(initial, path, has_links)
    gang.start()
    for path in gang.paths:
        for _ in range(rng.randrange(6)):
            change(rng, path, has_links)
    gang.paths[-1].mkdir(exist_ok=True)
    return gang, gang.store()


@effort.each_seed(range(60), fresh=300)
def test_merging_lists_gives_the_digest_and_warnings_of_merging_files(tmp_path, seed, capfd):
    gang, lines = run_randomly(tmp_path / "lists", seed, merges_files=False)
    has_fallen_back = "cannot be merged" in capfd.readouterr().err
    assert lines == run_randomly(tmp_path / "files", seed, merges_files=True)[1]
    assert seed % 3 == 0 if has_fallen_back else gang.surplus(lines) == []


def write_shards(gang, size):
    gang.start()
    for rank, path in enumerate(gang.paths):
        path.mkdir()
        (path / f"shard-{rank}").write_bytes(Random(rank).randbytes(size))


def digest_of_shards(directory, count, size):
    directory.mkdir()
    for rank in range(count):
        (directory / f"shard-{rank}").write_bytes(Random(rank).randbytes(size))
    return transfer.upload(Gang(directory.parent / "unused", 1).setups[0].daemon.blobs, directory).digest


def test_rank_0_fetches_less_than_a_chunk_for_each_shard(tmp_path):
    gang = Gang(tmp_path, 8)
    write_shards(gang, 1_030)
    lines = gang.store()
    assert lines[0][-1].endswith(digest_of_shards(tmp_path / "whole", 8, 1_030)) and gang.surplus(lines) == []
    fragments = [data[gang_store.MARK_BYTES :] for data in gang.fetched if not data.startswith(b"[[")]
    assert 0 < sum(map(len, fragments)) <= 7 * CHUNK_BYTES
    assert os.listdir(gang.paths[0]) == ["shard-0"]


@pytest.mark.parametrize("merges_files", [False, True])
@pytest.mark.parametrize("hashed_bytes", [0, 1_000])
@pytest.mark.parametrize("own_name", ["shard", "preds.rank1"])
def test_different_files_with_one_name_are_all_stored(tmp_path, monkeypatch, merges_files, hashed_bytes, own_name):
    monkeypatch.setattr(gang_store, "HASHED_BYTES", hashed_bytes)
    gang = Gang(tmp_path, 3, merges_files)
    gang.start()
    for path, rows in zip(gang.paths, ("0", "1", "22"), strict=True):
        path.mkdir()
        (path / "preds").write_text(rows)
        (path / "config").write_text("same")
    (gang.paths[1] / own_name).write_text("own")
    transfer.download(Client(gang), gang.store()[0][-1].rpartition("/")[2], tmp_path / "got")
    got = {path.name: path.read_text() for path in (tmp_path / "got").iterdir()}
    assert sorted(got.values()) == ["0", "1", "22", "own", "same"] and (got["preds"], got["preds.rank2"]) == ("0", "22")


@pytest.mark.parametrize("writers", [(2,), (1, 2), (0, 2)])
def test_a_single_file_is_uploaded_only_by_the_lowest_rank_that_has_it(tmp_path, writers):
    gang = Gang(tmp_path, 3)
    gang.start()
    for rank in writers:
        gang.paths[rank].write_bytes(Random(rank).randbytes(250))
    lines = gang.store()
    assert f"=250 {sha256(Random(writers[0]).randbytes(250)).hexdigest()} ffd://" in lines[0][-1]
    assert ("+dropped" in lines[0][0]) == (len(writers) > 1) and gang.surplus(lines) == []


@pytest.mark.parametrize("rank", [0, 1])
def test_a_file_that_changes_after_it_was_listed_is_stored_as_changed(tmp_path, monkeypatch, rank):
    gang, upload_share = Gang(tmp_path, 2), gang_store.ReplicaCopy.upload_share
    write_shards(gang, 250)

    def change_first(copy, layout):
        if copy.rank == rank:
            (gang.paths[rank] / f"shard-{rank}").write_bytes(b"later" * 70)
        return upload_share(copy, layout)

    monkeypatch.setattr(gang_store.ReplicaCopy, "upload_share", change_first)
    transfer.download(Client(gang), gang.store()[0][-1].rpartition("/")[2], tmp_path / "got")
    assert (tmp_path / f"got/shard-{rank}").read_bytes() == b"later" * 70 and len(os.listdir(tmp_path / "got")) == 2


# ------------------------------------------------------------------------------------- a blob store that refuses


def refused_pods(tmp_path, monkeypatch, ranks_count, ran_s, **plan):
    monkeypatch.setattr(space_wait, "POLL_S", 0.01)
    gang = Gang(tmp_path, ranks_count, **{"shared": [], **plan})
    write_shards(gang, 250)
    gang.artifacts = [[each._replace(located_s=each.located_s - ran_s)] for (each,) in gang.artifacts]
    return gang


@pytest.mark.parametrize("ranks_count", [1, 3])
def test_a_pod_without_a_volume_waits_until_there_is_space(tmp_path, monkeypatch, capfd, ranks_count):
    gang = refused_pods(tmp_path, monkeypatch, ranks_count, ran_s=30, shared=["/proc/read-only"] * (ranks_count > 1))
    gang.refusals_count = 10
    lines = gang.store()
    assert lines[0][-1].endswith(digest_of_shards(tmp_path / "whole", ranks_count, 250)) and gang.surplus(lines) == []
    assert "the quota is used up; this pod has no volume to keep them on" in capfd.readouterr().err


@pytest.mark.parametrize(("ran_s", "plan"), [(0.1, {}), (3_000, {"run_s": 3_030})])
def test_the_wait_ends_with_a_failure_that_is_not_retried(tmp_path, monkeypatch, ran_s, plan):
    gang = refused_pods(tmp_path, monkeypatch, 1, ran_s, **plan)
    gang.refusals_count = 10**9
    with pytest.raises(StagingError, match="out is lost") as raised:
        gang.store()
    assert raised.value.cause == "output"


@pytest.mark.parametrize("refused_ranks", [(1,), (0,), (0, 1, 2)])
def test_every_shard_of_a_gang_is_kept_if_the_blob_store_refuses_some(tmp_path, monkeypatch, refused_ranks):
    def refuse(*arguments):
        raise Refusal("the quota is used up", code="limit", field="blobs.project_bytes")

    (tmp_path / "volume").mkdir()
    gang = refused_pods(tmp_path, monkeypatch, 3, 0, shared=[f"{tmp_path}/volume"])
    for rank in refused_ranks:
        gang.setups[rank].daemon.blobs.put_as = refuse
    with pytest.raises(StagingError, match=r"the quota is used up; .* out is at \S+/volume/") as raised:
        gang.store()
    assert raised.value.cause == "output" and ("lacks the files of rank 1" in str(raised.value)) == (1 in refused_ranks)
    kept = {path.name: path.read_bytes() for path in (tmp_path / "volume").rglob("shard-*")}
    assert kept == {f"shard-{rank}": Random(rank).randbytes(250) for rank in range(3)}


@pytest.mark.parametrize(
    ("volume", "root", "left_out"), [("claim", "w", "out"), ("data", "w", ""), ("claim", "w/out", "")]
)
def test_only_a_durable_checkpoint_inside_an_artifact_is_left_out(tmp_path, volume, root, left_out):
    (tmp_path / "claim/step-1").mkdir(parents=True)
    [setup] = Gang(tmp_path, 1, shared=[f"{tmp_path}/{volume}"], optional_checkpoint=["files"]).setups
    setup.daemon.post = lambda *call: {"parts": [{"verdict": "refused"}]}
    link = CheckpointLink(f"{tmp_path}/w/out", f"{tmp_path}/claim")
    assert room.Reservation(setup).choose_left_out("files", f"{tmp_path}/{root}", link, 1) == left_out


def test_a_pod_with_a_volume_does_not_wait(tmp_path, monkeypatch):
    (tmp_path / "volume").mkdir()
    gang = refused_pods(tmp_path, monkeypatch, 1, 3_000, shared=[f"{tmp_path}/volume"])
    gang.refusals_count = 10**9
    with pytest.raises(StagingError, match=r"out is at \S+/volume/"):
        gang.store()


@pytest.mark.parametrize(
    ("plan", "is_stored"),
    [
        ({"shared": [], "stores_unsaved": True}, True),
        ({"shared": []}, False),
        ({"shared": None, "stores_unsaved": True}, False),
    ],
)
def test_a_pod_stores_the_files_that_its_function_did_not_return_except_credentials(tmp_path, plan, is_stored):
    gang = Gang(tmp_path, 1, inputs={}, **plan)
    [setup] = gang.setups
    setup.env["FFD_RUN"] = "main.1"
    work = Path(setup.directory)
    (work / "code.py").write_text("from the snapshot")
    files = FunctionFiles(setup)
    (work / "models/a").mkdir(parents=True)
    for name in ("models/a/best.pt", "models.txt", "train.log", "id_rsa"):
        (work / name).write_text(name)
    (work / ".aws").mkdir()
    (work / ".aws/credentials").write_text("made up")
    (work / "models/tls.pem").write_text("-----BEGIN PRIVATE KEY-----\nbWFkZXVw\n")
    (work / "prod.env").write_text("HF_TOKEN=hf_madeup_0123456789")
    parsed = parse_artifacts("\n".join(record.line() for record in files.unsaved_doubts("")).encode())
    assert [doubt.kind for doubt in parsed.doubts] == ["unsaved_file"]
    assert bool(parsed.warnings) == is_stored
    for warning in parsed.warnings.values():
        digest = re.search(r"ffd artifact get main.1 ffd://\S+/(\w+) DEST", warning)[1]
        transfer.download(setup.daemon.blobs, digest, tmp_path / "got")
        got = {path.read_text() for path in (tmp_path / "got").rglob("*") if path.is_file()}
        assert got == {"models/a/best.pt", "models.txt"}


def test_links_out_of_an_artifact_that_ffd_added_are_not_followed(tmp_path):
    (tmp_path / "data").write_text("the user's")
    for name, plan in {"declared": {}, "added": {"implicit_artifact": "out"}}.items():
        gang = Gang(tmp_path / name, 1, **plan)
        gang.start()
        gang.paths[0].mkdir()
        (gang.paths[0] / "data").symlink_to(tmp_path / "data")
        assert ("+skipped" in str(gang.store())) == (name == "added")
