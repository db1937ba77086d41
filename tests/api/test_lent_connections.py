"""Large blobs travel between the daemon and its clients outside the event loop, with and without TLS."""

import os
import shutil
import threading
from contextlib import closing, contextmanager, suppress
from hashlib import sha256

import pytest
from support.api.blob_api import refusal, serving

from ffd.api.http import blob_routes
from ffd.api.http.lent_connection import LentConnection
from ffd.sdk.http.keep_alive import open_connection

pytestmark = pytest.mark.process

SIZE = (5 << 20) + 1


@contextmanager
def serving_over(scheme, directory, certificate):
    tls = {"listen": ["grpcs://127.0.0.1:0"], "tls_cert": certificate.cert_file, "tls_key": certificate.key_file}
    with pytest.MonkeyPatch.context() as patch, serving(directory, **(tls if scheme == "tls" else {})) as daemon:
        patch.setenv("SSL_CERT_FILE", certificate.cert_file)
        yield daemon


@pytest.fixture(scope="module", params=["unix", "tls"])
def daemon(request, tmp_path_factory, certificate):
    with serving_over(request.param, tmp_path_factory.mktemp("d"), certificate) as seen:
        yield seen


@pytest.fixture
def moved(monkeypatch):
    """Record the sizes of the pieces that the threads of lent connections send and receive."""
    sizes = {"_send": [], "_receive": []}

    def recording(name, call):
        def record(connection, data):
            assert threading.current_thread().name.startswith("ffd-transfer")
            sizes[name].append(len(data))
            return call(connection, data)

        return record

    for name in sizes:
        monkeypatch.setattr(LentConnection, name, recording(name, getattr(LentConnection, name)))
    return sizes


def start_upload(daemon, data):
    connection = open_connection(daemon.address, 30, is_direct=True)
    headers = {"Authorization": f"Bearer {daemon.tokens['writer']}", "Upgrade": f"ffd-blob/{len(data)}"}
    connection.request("PUT", f"/api/v1/blobs/{sha256(data).hexdigest()}?project=a", headers=headers)
    with connection.getresponse() as response:
        assert response.status == 101
    connection.sock.sendall(data[: len(data) // 2])
    return closing(connection)


def test_threads_move_the_data_and_the_connection_stays_usable(daemon, moved):
    client, contents = daemon.client(), [os.urandom(SIZE) for _ in range(2)]
    with client.keeping_connections():
        client.has("0" * 64)
        connections = list(client._connections._idle)
        assert [client.get(client.put(data)) for data in contents] == contents
        assert client._connections._idle == connections
    assert sum(moved["_receive"]) == 2 * SIZE < sum(moved["_send"])


def test_errors_during_an_upgraded_upload_reach_the_client(daemon, moved, monkeypatch):
    client, usage = daemon.client(), shutil.disk_usage(daemon.state)
    assert refusal(client.put_as, "0" * 64, os.urandom(SIZE)).field == "digest"
    assert refusal(daemon.client("reader").put_as, "0" * 64, os.urandom(SIZE)).code == "forbidden"
    monkeypatch.setattr(shutil, "disk_usage", lambda path: usage._replace(free=0))
    assert refusal(client.put, os.urandom(SIZE)).code == "storage_full"
    assert sum(moved["_receive"]) == 2 * SIZE


def test_an_upgraded_upload_that_is_cut_or_stalls_stores_nothing(daemon, monkeypatch):
    data = os.urandom(SIZE)
    with start_upload(daemon, data):
        pass
    monkeypatch.setattr(blob_routes, "STALL_S", 0.5)
    with start_upload(daemon, data) as connection:
        assert connection.sock.recv(1) == b""
    assert not daemon.client().has(sha256(data).hexdigest())


def test_a_connection_that_cannot_be_upgraded_carries_ordinary_requests(daemon, moved, monkeypatch):
    monkeypatch.setattr(blob_routes, "can_lend", lambda transport: False)
    client, data = daemon.client(), os.urandom(SIZE)
    assert client.get(client.put(data)) == data
    assert moved == {"_send": [], "_receive": []} and not client._connections._may_upgrade


def test_the_daemon_stops_while_a_thread_has_a_tls_connection(tmp_path, certificate):
    with serving_over("tls", tmp_path, certificate) as daemon:
        upload = start_upload(daemon, os.urandom(SIZE))
    with upload as connection, suppress(BrokenPipeError):  # Python 3.14 can report the closed connection this way.
        assert connection.sock.recv(1) == b""
