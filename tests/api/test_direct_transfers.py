"""Transfers with presigned URLs, between a real daemon, the SDK's client and real object storage servers."""

import asyncio
import json
import os
from collections import Counter, defaultdict
from contextlib import closing
from hashlib import sha256
from http.client import HTTPConnection
from itertools import repeat
from urllib.parse import quote, urlsplit

import anyio
import obstore
import pytest
from support.api.blob_api import refusal, running_task, serving
from support.api.single_request import exchange
from support.servers.s3 import BUCKET, garage_server, minio_server, s3_server

from ffd.api.http import blob_batch_routes
from ffd.daemon import blob_collector, project_blobs
from ffd.daemon.project_blobs import BlobId
from ffd.daemon.write_path import blob_grants
from ffd.errors import PluginError, Unavailable
from ffd.plugins.blobs import signed_uploads
from ffd.plugins.blobs.s3 import S3BlobStore
from ffd.plugins.blobs.settings import BlobSettings
from ffd.runner.artifacts.gang_store import TEMPORARY
from ffd.sdk.blob_store import batches, transfer
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.blob_store.transfer import download, upload
from ffd.sdk.http.keep_alive import ConnectionPool, Response

pytestmark = pytest.mark.process

CHUNK_BYTES = 128 << 10


@pytest.fixture(scope="module")
def garage(tmp_path_factory):
    with garage_server(tmp_path_factory.mktemp("garage")) as server:
        yield server


@pytest.fixture(scope="module")
def daemon(tmp_path_factory, garage):
    with serving(tmp_path_factory.mktemp("d"), garage.settings()) as seen:
        yield seen


class Network:
    """Record the requests of the SDK's clients.

    `on_bucket` is called before each request to the bucket. It may return a status and body to use as the response.
    """

    def __init__(self, monkeypatch):
        self.data_requests, self.on_bucket, request = Counter(), lambda method, path: None, ConnectionPool.request

        def recording(pool, address, method, path, body, headers, silence_s):
            if is_bucket := address.startswith("http://"):
                assert "Authorization" not in headers
                if answer := self.on_bucket(method, path):
                    return Response(*answer, {})
            response = request(pool, address, method, path, body, headers, silence_s)
            if response.status < 300 and CHUNK_BYTES in (len(body or b""), len(response.body)):
                self.data_requests[method, "bucket" if is_bucket else "daemon"] += 1
            return response

        monkeypatch.setattr(ConnectionPool, "request", recording)


@pytest.fixture
def network(monkeypatch):
    monkeypatch.setattr(transfer, "CHUNK_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(batches, "MIN_DIRECT_BYTES", 0)
    monkeypatch.setattr("ffd.sdk.blob_store.client.MIN_DIRECT_BYTES", CHUNK_BYTES)
    monkeypatch.setattr(batches, "RETRY_S", 0)
    return Network(monkeypatch)


@pytest.fixture
def trusted_sizes(monkeypatch):
    """Let Garage take direct uploads under a quota, as a server does that cannot be misled about their size."""
    monkeypatch.setattr(signed_uploads, "SIZE_MISUSES", signed_uploads.SIZE_MISUSES[:1])


def round_trip(client, directory, chunks_count=20):
    data = os.urandom(chunks_count * CHUNK_BYTES)
    (directory / "model").write_bytes(data)
    stored = upload(client, directory / "model")
    download(client, stored.digest, directory / "copy", overwrite=True)
    assert (directory / "copy").read_bytes() == data
    return stored


def sign(client, data, size=None):
    digest = sha256(data).hexdigest()
    return client.post("/api/v1/blob-uploads", {"sizes": {digest: size or len(data)}}, "blobs")[digest]


def put(signed, data, **headers):
    url = urlsplit(signed["url"])
    address, path = f"{url.scheme}://{url.netloc}", f"{url.path}?{url.query}"
    return ConnectionPool(1 << 20).request(address, "PUT", path, data, signed["headers"] | headers, 30).status


@pytest.mark.full
@pytest.mark.server
def test_users_and_tasks_move_each_chunk_once_and_past_the_daemon(daemon, network, tmp_path):
    with running_task(daemon) as token:
        for client in (daemon.client(), BlobClient(daemon.address, token, "a")):
            network.data_requests.clear()
            stored = round_trip(client, tmp_path)
            assert upload(client, tmp_path / "copy") == stored
            assert network.data_requests == {("PUT", "bucket"): 20, ("GET", "bucket"): 20}


@pytest.mark.full
@pytest.mark.server
def test_a_server_that_ignores_checksums_gets_its_uploads_from_the_daemon(network, tmp_path):
    with s3_server(tmp_path) as s3, serving(tmp_path, s3.settings()) as daemon, running_task(daemon) as token:
        task = BlobClient(daemon.address, token, "a")
        round_trip(task, tmp_path)
        assert network.data_requests == {("PUT", "daemon"): 20, ("GET", "bucket"): 20}
        assert daemon.call(daemon.deps.blobs.direct_upload_problem) == "the server does not verify SHA-256 checksums"
        assert obstore.list(s3.client(), "blobs/probe").collect() == []

        data = os.urandom(7 << 20)  # The daemon uploads this in parts.
        digest = task.put(data)
        assert exchange(daemon.address, "PUT", f"/api/v1/blobs/{digest}", data[::-1], token).status == 400
        assert exchange(daemon.address, "GET", f"/api/v1/blobs/{digest}", None, token).status == 307
        assert task.get(digest) == daemon.client().get(digest) == data


@pytest.mark.full
@pytest.mark.server
def test_the_probe_finds_what_a_server_that_checks_checksums_still_allows(tmp_path, monkeypatch):
    async def verdict():
        store = S3BlobStore(BlobSettings(**minio.settings("a=b,c@d")))
        await store.direct_upload_problem()
        return store._verdict

    with minio_server(tmp_path) as minio:
        assert anyio.run(verdict).problem == "the server lets a trailer replace the checksum"
        monkeypatch.setattr(signed_uploads, "MISUSES", signed_uploads.MISUSES[-1:])
        assert anyio.run(verdict) == ("", signed_uploads.NO_COPY)


def test_uploads_that_the_daemon_must_encrypt_pass_through_it(monkeypatch):
    monkeypatch.setenv("AWS_SERVER_SIDE_ENCRYPTION", "AES256")
    keys = {"access_key_id": "k", "secret_access_key": "s"}
    store = S3BlobStore(BlobSettings(url="s3://unused", endpoint="http://127.0.0.1:1", **keys))
    assert "AWS_SERVER_SIDE_ENCRYPTION" in anyio.run(store.direct_upload_problem)


@pytest.mark.safety
@pytest.mark.server
def test_an_upload_url_stores_only_the_signed_content(daemon):
    client, data = daemon.client(), os.urandom(1_000)
    theirs = BlobId("b", daemon.client("other", "b").put(b"private")).key()
    assert put(sign(client, data), data[::-1]) >= 400
    assert put(sign(client, data, size=10), data) >= 400
    assert put(sign(client, data), data, **{"x-amz-copy-source": quote(f"{BUCKET}/blobs/{theirs}")}) >= 400
    assert not client.has(sha256(data).hexdigest())
    signed = sign(client, data)
    assert put({**signed, "url": signed["url"].replace("/projects/a/", "/projects/b/")}, data) == 403
    assert (put(signed, data), put(signed, data[::-1])) == (200, 400)
    assert client.get(sha256(data).hexdigest()) == data


@pytest.mark.safety
@pytest.mark.server
def test_download_urls_stay_inside_the_project(daemon, network):
    digest, other = daemon.client().put(b"private to a"), daemon.client("other", "b")
    assert refusal(list, other.batches.download([digest], lambda index, get: get())).code == "not_found"
    body = {"digests": [f"../../a/_sha256/{digest}"]}
    assert "is not a digest" in refusal(other.post, "/api/v1/blob-downloads", body, "blobs").message


@pytest.mark.full
@pytest.mark.server
def test_expired_urls_are_signed_again(daemon, network, monkeypatch):
    expired_s, seen = 0.001, set()

    def expire_first_urls(method, path):
        if "X-Amz-Expires=0&" in path:
            seen.add(method)
            monkeypatch.setattr(blob_batch_routes, "URL_LIFE_S", 900.0)
        elif method == "PUT":  # The downloads come next.
            monkeypatch.setattr(blob_batch_routes, "URL_LIFE_S", expired_s)

    monkeypatch.setattr(blob_batch_routes, "URL_LIFE_S", expired_s)
    network.on_bucket = expire_first_urls
    client, data = daemon.client(), os.urandom(CHUNK_BYTES)
    assert list(client.batches.download([client.put(data)], lambda index, get: get())) == [data]
    assert seen == {"PUT", "GET"} and network.data_requests == {("PUT", "bucket"): 1, ("GET", "bucket"): 1}


@pytest.mark.full
@pytest.mark.server
@pytest.mark.parametrize("working_count", [0, 10])
def test_an_unreachable_bucket_is_reported_once_without_its_urls(daemon, network, tmp_path, capfd, working_count):
    allowed = iter(range(working_count))

    def cut_off(method, path):
        if next(allowed, None) is None:
            raise ConnectionRefusedError

    network.on_bucket = cut_off
    round_trip(daemon.client(), tmp_path)
    puts = [network.data_requests["PUT", place] for place in ("bucket", "daemon")]
    assert puts == [working_count, 20 - working_count] and network.data_requests["GET", "daemon"] == 20
    log = capfd.readouterr().err
    assert log.count("transferring through the daemon") == 1 and "X-Amz" not in log


@pytest.mark.full
@pytest.mark.server
@pytest.mark.parametrize("answer", [(200, b"<html>"), (404, b""), (403, b""), (503, b"no healthy upstream")])
@pytest.mark.parametrize("is_upload", [False, True])
def test_another_server_with_the_buckets_name_is_reported_and_left(daemon, network, tmp_path, capfd, answer, is_upload):
    stored, requests = round_trip(daemon.client(), tmp_path), []
    network.on_bucket = lambda method, path: requests.append(method) or answer
    with running_task(daemon) as token:
        task = BlobClient(daemon.address, token, "a")
        if is_upload:
            round_trip(task, tmp_path)
        else:
            download(task, stored.digest, tmp_path / "copy", overwrite=True)
        assert (tmp_path / "copy").read_bytes() == (tmp_path / "model").read_bytes()
        requests.clear()
        round_trip(task, tmp_path, chunks_count=2)
    assert not requests and capfd.readouterr().err.count("transferring through the daemon") == 1


@pytest.mark.full
@pytest.mark.server
def test_a_task_waits_only_once_for_a_bucket_that_does_not_answer(daemon, network, tmp_path):
    stored, requests = round_trip(daemon.client(), tmp_path), []

    def time_out(method, path):
        requests.append(method)
        raise TimeoutError

    network.on_bucket = time_out
    with running_task(daemon) as token:
        download(task := BlobClient(daemon.address, token, "a"), stored.digest, tmp_path / "input")
        round_trip(task, tmp_path)
    assert requests == ["GET"]


@pytest.mark.full
@pytest.mark.server
@pytest.mark.parametrize("answer", [(503, b"<Error><Code>SlowDown</Code></Error>"), (429, b"")])
def test_a_busy_bucket_does_not_send_its_traffic_to_the_daemon(daemon, network, tmp_path, monkeypatch, answer):
    monkeypatch.setattr(batches, "delays_s", lambda: repeat(0))
    tries = defaultdict(lambda: iter([answer] * 2 * batches.TRIES_COUNT))
    network.on_bucket = lambda method, path: next(tries[method, urlsplit(path).path], None)
    round_trip(daemon.client(), tmp_path)
    assert network.data_requests == {("PUT", "bucket"): 20, ("GET", "bucket"): 20}

    monkeypatch.setattr(batches, "BUSY_S", 0)
    round_trip(daemon.client(), tmp_path)
    assert network.data_requests["PUT", "daemon"] == 20


@pytest.mark.full
@pytest.mark.server
def test_a_client_of_a_tls_daemon_sends_nothing_to_a_bucket_without_tls(
    garage, network, tmp_path, certificate, monkeypatch
):
    tls = {"listen": ["grpcs://127.0.0.1:0"], "tls_cert": certificate.cert_file, "tls_key": certificate.key_file}
    monkeypatch.setenv("SSL_CERT_FILE", certificate.cert_file)
    with serving(tmp_path, garage.settings("tls"), **tls) as daemon:
        round_trip(daemon.client(), tmp_path, chunks_count=3)
    assert network.data_requests == {("PUT", "daemon"): 3, ("GET", "daemon"): 3}


@pytest.mark.full
@pytest.mark.server
def test_a_file_that_changes_after_it_was_hashed_is_refused(daemon, network, tmp_path):
    path = tmp_path / "model"
    path.write_bytes(os.urandom(20 * CHUNK_BYTES))
    network.on_bucket = lambda method, url: os.truncate(path, CHUNK_BYTES)
    assert "changed while it was being stored" in refusal(upload, daemon.client(), path).message


@pytest.mark.full
@pytest.mark.server
def test_a_quota_needs_a_server_that_cannot_be_misled_about_a_size(garage, daemon, tmp_path, monkeypatch):
    data = os.urandom(1_000)
    with serving(tmp_path, garage.settings("misled") | {"project_bytes": 100}) as limited:
        assert sign(limited.client(), data, size=1)["url"] == ""
        assert "chunked encoding" in limited.call(limited.deps.blobs.direct_upload_problem)

    # Without a quota, the same request stores more than the limit of a blob. The daemon does not load all of that.
    monkeypatch.setattr(project_blobs, "MAX_BLOB_BYTES", 100)
    signed, digest = sign(daemon.client(), data, size=1), sha256(data).hexdigest()
    url, headers = urlsplit(signed["url"]), {**signed["headers"], "Content-Length": "1", "Transfer-Encoding": "chunked"}
    with closing(HTTPConnection(url.netloc)) as connection:
        connection.request("PUT", f"{url.path}?{url.query}", b"%x\r\n%s\r\n0\r\n\r\n" % (len(data), data), headers)
        assert connection.getresponse().status == 200
    with pytest.raises(PluginError, match="corrupt"):
        daemon.call(daemon.engine.term.blobs.read, "a", digest)


async def start_upload(daemon, data, may_end):
    """Return the task of an upload to project `a`, once that has been refused or waits for `may_end`."""
    started = asyncio.Event()

    async def pieces():
        started.set()
        await may_end.wait()
        yield data

    task = asyncio.create_task(daemon.engine.term.blobs.write("a", sha256(data).hexdigest(), len(data), pieces()))
    task.add_done_callback(lambda _: started.set())
    await started.wait()
    return task


def test_a_temporary_blob_frees_its_space_at_once_unless_it_is_being_uploaded(tmp_path):
    data = sha256(TEMPORARY + b"key").digest() + bytes(40)

    async def discard_during_upload(daemon):
        uploading = await start_upload(daemon, data, may_end := asyncio.Event())
        with pytest.raises(Unavailable):
            await daemon.engine.term.blobs.discard("a", sha256(data).hexdigest(), "key")
        may_end.set()
        await uploading

    with serving(tmp_path, {"project_bytes": 100}) as daemon:
        client = daemon.client()
        digest = client.put(data)
        daemon.call(discard_during_upload, daemon)
        for _ in range(2):
            client.discard(digest, "key")
        client.put(bytes(100))
        assert refusal(client.put, b"x").field == "blobs.project_bytes"


def test_an_upload_that_ends_while_the_project_is_counted_stays_counted(tmp_path, monkeypatch):
    monkeypatch.setattr(project_blobs, "RECOUNT_MS", 0)

    async def overlap(daemon):
        list_objects, listed = daemon.deps.blobs.list, asyncio.Event()

        async def slow_list(prefix):
            page = [info async for info in list_objects(prefix)]
            listed.set()
            await first
            for info in page:
                yield info

        first = await start_upload(daemon, bytes(60), listed)
        monkeypatch.setattr(daemon.deps.blobs, "list", slow_list)
        await (await start_upload(daemon, bytes(50), listed))

    with serving(tmp_path, {"project_bytes": 100}) as daemon:
        assert refusal(daemon.call, overlap, daemon).field == "blobs.project_bytes"


@pytest.mark.full
@pytest.mark.server
def test_signed_urls_count_against_the_quota_also_after_a_failover(garage, trusted_sizes, tmp_path, monkeypatch):
    settings, first, second = garage.settings("quota") | {"project_bytes": 100}, os.urandom(60), os.urandom(30)
    monkeypatch.setattr(project_blobs, "RECOUNT_MS", 0)
    with serving(tmp_path, settings) as daemon:
        signed = sign(daemon.client(), first)
        assert sign(daemon.client(), first) and sign(daemon.client(), second)
        assert refusal(sign, daemon.client(), bytes(11)).field == "blobs.project_bytes"
    with serving(tmp_path, settings) as daemon:
        client = daemon.client()
        assert "stores or has reserved 90 bytes" in refusal(client.put, bytes(11)).message
        assert put(signed, first) == 200
        client.put(bytes(10))  # An uploaded blob is not counted beside its grant.
        monkeypatch.setattr(blob_grants, "SWEEP_MS", 0)
        grants = daemon.engine.term.blobs._grants
        monkeypatch.setattr(grants, "sweep", lambda now_ms, sweep=grants.sweep: sweep(now_ms + blob_grants.LIFE_MS))
        assert "stores 70 bytes" in refusal(client.put, bytes(31)).message
        assert daemon.call(daemon.engine.term.records.scan, blob_grants.RECORDS) == []


@pytest.mark.full
@pytest.mark.server
def test_a_small_grant_does_not_hide_a_large_blob_from_the_quota(garage, trusted_sizes, tmp_path, monkeypatch):
    monkeypatch.setattr(project_blobs, "RECOUNT_MS", 0)
    with serving(tmp_path, garage.settings("small") | {"project_bytes": 100}) as daemon:
        sign(daemon.client(), bytes(90), size=1)
        daemon.client().put(bytes(90))
        assert refusal(daemon.client().put, bytes(11)).field == "blobs.project_bytes"


@pytest.mark.parametrize("scan_count", [1, 1_000])  # The project has more unused blobs than one read returns, or not.
def test_a_batch_keeps_the_blobs_that_the_collector_was_about_to_delete(tmp_path, network, monkeypatch, scan_count):
    monkeypatch.setattr(project_blobs, "_SCAN_COUNT", scan_count)
    monkeypatch.setattr(blob_collector, "EVERY_MS", 0)
    data = os.urandom(3 * CHUNK_BYTES)
    (tmp_path / "model").write_bytes(data)
    with serving(tmp_path) as daemon:
        client, collect = daemon.client(), daemon.engine.term.blob_collector.collect
        for content in (data[:CHUNK_BYTES], b"unused"):
            client.put(content)
        for _ in range(blob_collector.UNUSED_COUNT - 1):
            daemon.call(collect)
        deleted = []
        stored = upload(client, tmp_path / "model", lambda done, total: deleted or deleted.append(daemon.call(collect)))
        assert deleted == [(1, len(b"unused"))] and client.has_complete(stored.digest)
        assert network.data_requests == {("PUT", "daemon"): 3}


@pytest.mark.parametrize(("list_factor", "lookups_count"), [(8, 2), (0.5, 8)])
def test_a_long_manifest_is_checked_by_a_listing(tmp_path, network, monkeypatch, list_factor, lookups_count):
    monkeypatch.setattr(project_blobs, "_LIST_MIN_COUNT", 10)
    monkeypatch.setattr(project_blobs, "_LIST_FACTOR", list_factor)  # At 0.5, the listing is given up halfway.
    with serving(tmp_path) as daemon:
        client, store, lookups = daemon.client(), daemon.deps.blobs, []
        digest = round_trip(client, tmp_path, chunks_count=10).digest
        monkeypatch.setattr(store, "head", lambda key, head=store.head: lookups.append(key) or head(key))
        daemon.call(daemon.engine.term.blobs.require_content, "a", digest)
        assert len(lookups) <= lookups_count
        for chunk in daemon.call(daemon.engine.term.blobs.chunks_of, BlobId("a", digest)):
            data = client.get(chunk)
            daemon.call(store.delete, BlobId("a", chunk).key())
            assert not client.has_complete(digest)
            client.put(data)
        assert client.has_complete(digest)


def test_batches_are_checked_and_only_a_temporary_blob_can_be_deleted(tmp_path):
    with serving(tmp_path) as daemon:
        client, digest = daemon.client(), "0" * 64
        many = {f"{number:064}": 1 for number in range(blob_batch_routes.MAX_BLOBS_COUNT + 1)}
        for sizes in ({digest: -1}, {digest: 1 << 30}, {"x": 1}, many, [digest]):
            body = json.dumps({"sizes": sizes}).encode()
            status = exchange(daemon.address, "POST", "/api/v1/blob-uploads", body, "", "application/json").status
            assert 400 <= status < 500
        temporary, ordinary = client.put(sha256(TEMPORARY + b"key").digest() + b"data"), client.put(b"data")
        for blob, key in ((ordinary, "key"), (ordinary, ""), (temporary, "other")):
            assert refusal(client.discard, blob, key).code == "conflict"
        for _ in range(2):
            client.discard(temporary, "key")
        assert client.has(ordinary) and not client.has(temporary)
