"""Tests for connecting to the daemon over Unix sockets, TCP and TLS, and for standby redirects."""

import datetime
import ipaddress
import socket
import subprocess
import sys
from pathlib import Path

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import NameOID
from grpclib.const import Status
from support.sdk.sdk_fakes import TIMEOUT_S, Daemon, Reject, Task, in_background

from ffd.api.connections.listen import Tls
from ffd.errors import Unavailable
from ffd.sdk.target import Target
from ffd.testing.ports import free_ports

pytestmark = pytest.mark.process

ROOT = Path(__file__).parents[2]


@pytest.fixture
def tls(tmp_path: Path) -> Tls:
    """Create a self-signed certificate for 127.0.0.1."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "daemon")])
    now = datetime.datetime.now(datetime.UTC)
    certificate = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - datetime.timedelta(hours=1))
        .not_valid_after(now + datetime.timedelta(hours=1))
        .add_extension(x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))]), critical=False)
        .sign(key, hashes.SHA256())
    )
    private = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    (tmp_path / "key.pem").write_bytes(private)
    (tmp_path / "cert.pem").write_bytes(certificate.public_bytes(serialization.Encoding.PEM))
    return Tls(str(tmp_path / "cert.pem"), str(tmp_path / "key.pem"))


@pytest.mark.parametrize("form", ["unix:{}", "unix://{}"])
def test_a_unix_socket(daemon: Daemon, task: Task, form: str) -> None:
    daemon.start()
    session = task.session(FFD_ADDRESS=form.format(daemon.path))
    session.wait(session.set_output("loss", "1"))
    assert daemon.outputs == {"loss": 1}


def test_tcp(daemon: Daemon, task: Task) -> None:
    port = free_ports(1)[0]
    daemon.start(port)
    session = task.session(FFD_ADDRESS=f"grpc://127.0.0.1:{port}")
    session.wait(session.set_output("loss", "1"))
    assert daemon.outputs == {"loss": 1}


def test_host_name_is_resolved_during_interpreter_shutdown(daemon: Daemon, task: Task) -> None:
    """Name resolution normally uses a worker thread, which an exiting process cannot start."""
    port = free_ports(1)[0]
    daemon.start(port)
    result = subprocess.run(
        [sys.executable, "-W", "error", "-c", "import ffd; ffd.progress(1, 1)"],
        env={**task.env, "PYTHONPATH": str(ROOT), "FFD_ADDRESS": f"grpc://localhost:{port}"},
        capture_output=True, text=True, timeout=TIMEOUT_S,
    )  # fmt: skip
    assert (result.returncode, result.stderr) == (0, "")
    assert daemon.reports == [(1, 1, {})]


@pytest.mark.parametrize("use_ffd_ca", [False, True], ids=["system trust store", "FFD_CA"])
def test_tls_with_a_trusted_certificate(
    daemon: Daemon, task: Task, tls: Tls, monkeypatch: pytest.MonkeyPatch, use_ffd_ca: bool
) -> None:
    port = free_ports(1)[0]
    daemon.start(port, tls)
    if use_ffd_ca:
        monkeypatch.setenv("FFD_CA", Path(tls.cert_file).read_text())
    else:
        monkeypatch.setenv("SSL_CERT_FILE", tls.cert_file)
    session = task.session(FFD_ADDRESS=f"grpcs://127.0.0.1:{port}")
    session.wait(session.set_output("loss", "1"))
    assert daemon.outputs == {"loss": 1}


def test_untrusted_certificate_is_rejected(daemon: Daemon, task: Task, tls: Tls) -> None:
    port = free_ports(1)[0]
    daemon.start(port, tls)
    session = task.session(FFD_ADDRESS=f"grpcs://127.0.0.1:{port}", FFD_SDK_DEADLINE_S="0")
    with pytest.raises(Unavailable, match="certificate verify failed"):
        session.wait(session.inputs())
    assert daemon.calls == []


def test_redirect_from_tls_to_plaintext_is_ignored(
    daemon: Daemon, task: Task, tls: Tls, monkeypatch: pytest.MonkeyPatch
) -> None:
    port = free_ports(1)[0]
    daemon.start(port, tls)
    monkeypatch.setenv("SSL_CERT_FILE", tls.cert_file)
    other = Daemon()
    try:
        other.start()
        daemon.script["SetOutput"] = [Reject(Status.UNAVAILABLE, "unavailable", "not the leader", other.address)]
        session = task.session(FFD_ADDRESS=f"grpcs://127.0.0.1:{port}")
        session.wait(session.set_output("loss", "1"))
        assert (daemon.outputs, other.calls) == ({"loss": 1}, [])
    finally:
        other.close()


def test_unresponsive_listener_times_out(daemon: Daemon, task: Task) -> None:
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(daemon.path)
        listener.listen()
        session = task.session(FFD_SDK_DEADLINE_S="0", try_timeout_s=0.05)
        with pytest.raises(Unavailable, match="did not answer in time"):
            session.wait(session.inputs())


def test_client_fails_over_from_a_frozen_daemon(daemon: Daemon, task: Task) -> None:
    with socket.socket(socket.AF_UNIX) as frozen:
        frozen.bind(daemon.path)
        frozen.listen()
        task.clock.hold()
        session = task.session(try_timeout_s=0.05)
        writing = in_background(lambda: session.wait(session.set_output("loss", "1")))
        task.clock.wait_held()  # the first try timed out, but the frozen socket is still open
        daemon.start()
        task.clock.release()
        writing.result(TIMEOUT_S)
    assert daemon.outputs == {"loss": 1}


@pytest.mark.parametrize(
    ("configured", "leader", "expected"),
    [
        ("grpc://head:1", "grpc://0.0.0.0:2", "grpc://head:2"),
        ("grpcs://[2001:db8::1]:1", "grpcs://[::]:2", "grpcs://[2001:db8::1]:2"),
        ("grpc://head:1", "grpc://other:2", "grpc://other:2"),
        ("unix:/run/ffd.sock", "unix:/run/other.sock", "unix:/run/other.sock"),
        ("grpcs://head:1", "grpc://other:2", "grpcs://head:1"),
        ("grpc://head:1", "ask your administrator", "grpc://head:1"),
    ],
)
def test_redirect_target(configured: str, leader: str, expected: str) -> None:
    target = Target(configured)
    target.fault(False, "unavailable", "not the leader", leader, "")
    assert target.address == expected
