"""Test uploads and downloads of files and trees, against blobs in a dictionary."""

import builtins
import errno
import json
import os
from hashlib import sha256
from random import Random

import pytest

from ffd.daemon import project_blobs
from ffd.errors import Refusal, Unavailable
from ffd.sdk.blob_store import manifest, transfer
from ffd.sdk.blob_store.manifest import MAGIC
from ffd.sdk.blob_store.transfer import download, parse_uri, upload, uri_of


class FakeBlobs(dict):
    def __init__(self):
        self.fetched, self.broken = [], None

    def put(self, data, *, is_manifest=False):
        self[sha256(data).hexdigest()] = data
        return sha256(data).hexdigest()

    def get(self, digest):
        if digest == self.broken:
            raise Unavailable("the connection was lost")
        self.fetched.append(digest)
        return self[digest]


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(transfer, "CHUNK_BYTES", 100)


def contents(path):
    if path.is_symlink():
        return os.readlink(path)
    if path.is_dir():
        return {child.name: contents(child) for child in path.iterdir()}
    return path.read_bytes(), bool(path.stat().st_mode & 0o100)


def random_tree(random, path, depth=0):
    if depth == 3 or random.random() < 0.4:
        path.write_bytes(random.choice((b"", MAGIC)) + random.randbytes(random.choice((0, 1, 99, 100, 101, 350))))
        path.chmod(random.choice((0o644, 0o755)))
        return
    path.mkdir()
    names = random.sample(["a", "b c", "é", "-x", ".hidden", "new\nline", "back\\slash", "\udcff"], random.randrange(5))
    for name in names:
        random_tree(random, path / name, depth + 1)
    if random.random() < 0.5:
        (path / "link").symlink_to(random.choice([*names, "missing", ".", *[".."] * min(depth, 1)]))


@pytest.mark.parametrize("seed", range(24))
def test_any_tree_arrives_intact_and_equal_trees_have_equal_digests(seed, tmp_path):
    client, source, copy, reports = FakeBlobs(), tmp_path / "source", tmp_path / "copy", []
    random_tree(Random(seed), source)
    stored = upload(client, source)
    download(client, stored.digest, copy, progress=lambda *report: reports.append(report))
    assert contents(copy) == contents(source)
    assert reports[-1] == (stored.size, stored.size)
    assert upload(client, copy) == stored
    assert stored.sha256 == (sha256(source.read_bytes()).hexdigest() if source.is_file() else stored.digest)
    assert sorted(os.listdir(tmp_path)) == ["copy", "source"]


def test_an_interrupted_download_resumes_and_repairs_its_partial_file(tmp_path):
    client, data = FakeBlobs(), Random(1).randbytes(3_000)
    (tmp_path / "source").write_bytes(data)
    digest = upload(client, tmp_path / "source").digest
    chunks = [sha256(data[start : start + 100]).hexdigest() for start in range(0, 3_000, 100)]
    client.broken = chunks[20]
    with pytest.raises(Unavailable):
        download(client, digest, tmp_path / "copy")
    assert not (tmp_path / "copy").exists()
    with next(tmp_path.glob(".copy.*.partial/content")).open("r+b") as partial:
        partial.write(b"damage")
    client.broken, client.fetched = None, []
    download(client, digest, tmp_path / "copy")
    assert (tmp_path / "copy").read_bytes() == data
    assert set(client.fetched) & set(chunks[:20]) == {chunks[0]}


def test_an_existing_destination_is_replaced_only_on_request(tmp_path):
    client, mine = FakeBlobs(), tmp_path / "mine"
    digest = client.put(b"new")
    with pytest.raises(Refusal, match="already exists"):  # even if it appears during the download
        download(client, digest, mine, progress=lambda done, total: mine.write_text("old"))
    with pytest.raises(Refusal, match="already exists"):
        download(client, digest, mine)
    assert mine.read_text() == "old"
    download(client, digest, mine, overwrite=True)
    assert mine.read_text() == "new"


def test_a_full_disk_is_reported_and_keeps_the_old_file(tmp_path, monkeypatch):
    client, mine = FakeBlobs(), tmp_path / "mine"
    mine.write_text("old")

    def full(*args):
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patch, pytest.raises(Refusal, match="the disk is full"):
        patch.setattr(builtins, "open", full)
        download(client, client.put(b"new"), mine, overwrite=True)
    assert mine.read_text() == "old"


ROOT, SUB = ["", "directory", 0, ""], ["d", "directory", 0, ""]


@pytest.mark.parametrize(
    "entries",
    [
        *([ROOT, SUB, [path, "file", 0, ""]] for path in ("../x", "/x", "d/../../x", "d/..", "", "d//x", "x\0", "d")),
        *([ROOT, SUB, ["d/l", "link", 0, to]] for to in ("../..", "/x", "../d/../..", "a/..", "", "../../x")),
        [ROOT, ["l", "link", 0, "."], ["l/x", "file", 0, ""]],
        [["", "link", 0, "x"]],
        [["x", "file", 0, ""]],
        [["", "file", 5, ""]],
        [ROOT, ["x", "device", 0, ""]],
        [ROOT, [1, 2]],
        [],
    ],
    ids=repr,
)
def test_an_invalid_manifest_writes_nothing(entries, tmp_path):
    client = FakeBlobs()
    digest = client.put(MAGIC + f'1, "chunks": [], "entries": {json.dumps(entries)}}}'.encode())
    with pytest.raises(Refusal, match="invalid manifest"):
        download(client, digest, tmp_path / "a" / "copy")
    assert not list(tmp_path.iterdir())


def test_what_cannot_be_stored_is_refused_by_name(tmp_path):
    tree = tmp_path / "tree"
    with pytest.raises(Refusal, match=r"cannot read .*tree: No such file"):
        upload(FakeBlobs(), tree)
    tree.mkdir()
    (tree / "out").symlink_to("../tree-2")
    with pytest.raises(Refusal, match=r"^/\S*tree/out is a link .* outside"):
        upload(FakeBlobs(), tree)
    os.mkfifo(tree / "fifo")
    with pytest.raises(Refusal, match="tree/fifo is not a regular file"):
        upload(FakeBlobs(), tree)


def test_a_file_that_changes_during_the_upload_is_refused(tmp_path):
    path = tmp_path / "log"
    path.write_bytes(bytes(20_000))
    with pytest.raises(Refusal, match="changed while"):
        upload(FakeBlobs(), path, progress=lambda done, total: path.write_bytes(bytes(30_000)))


def test_uris_and_limits_agree():
    assert parse_uri(uri_of("research/llm", "a" * 64)) == ("research/llm", "a" * 64)
    for uri in ("ffd://" + "a" * 64, "ffd://../" + "a" * 64, "ffd://p/abc", "s3://p/" + "a" * 64):
        with pytest.raises(Refusal):
            parse_uri(uri)
    assert manifest.MAX_BLOB_BYTES == project_blobs.MAX_BLOB_BYTES
