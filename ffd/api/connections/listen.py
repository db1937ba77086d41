"""Bind the API's listening sockets and set up TLS.

Unix sockets, which only their owner can connect to, and loopback addresses are always allowed. An address that other
machines can reach requires TLS and an auth plugin that identifies remote callers. Failures raise `PluginError`, because
the operator must fix them.
"""

import asyncio
import logging
import os
import resource
import select
import socket
import ssl
import stat
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec

from ffd.errors import PluginError, Refusal, WrongSettings
from ffd.portable import tcp
from ffd.protocol.address import Address, parse_listener

GRPC_SCHEMES = ("unix", "grpc", "grpcs")
HTTP_SCHEMES = ("unix", "http", "https")
BACKLOG = 4096
# Connections accepted per iteration of the event loop. Each costs several milliseconds with its handshake and first
# request, and a renewal of the lease takes many iterations.
ACCEPTS_COUNT = 2
# TCP and Unix socket connections, respectively, may use these fractions of the open file limit, or all but these
# numbers of files if that is more.
TCP_FD_FRACTION, UNIX_FD_FRACTION = 0.5, 0.75
TCP_SPARE_FD_COUNT, UNIX_SPARE_FD_COUNT = 4096, 2048
TLS_READ_BYTES = 256 << 10


class Tls(msgspec.Struct, frozen=True):
    """The paths of the server's PEM certificate chain and private key. The files are reloaded when they change."""

    cert_file: str
    key_file: str


class Listener(socket.socket):
    """A listening socket that rejects connections when the process is running out of file descriptors.

    The daemon needs the remaining descriptors for its store, lease and logs. TCP connections are rejected sooner than
    Unix socket connections, so the daemon's owner can still connect locally. A rejected connection is closed without
    waiting for a TLS handshake.

    After a failover, thousands of processes connect at once. They are accepted a few at a time, so that their
    handshakes do not block the event loop until the lease expires.
    """

    on_rejected: Callable[[], None] | None = None
    _is_tls = False
    _accepted_count = 0  # since the event loop last got control

    def accept(self) -> tuple[socket.socket, Any]:
        count, self._accepted_count = self._accepted_count, 0
        if count >= ACCEPTS_COUNT:
            raise BlockingIOError  # asyncio continues in its next iteration
        connection, peer = super().accept()
        if self._is_tls and _has_hung_up(connection):  # its handshake would only make the next client time out too
            connection.close()
            raise ConnectionAbortedError("the client has stopped waiting")
        is_unix = self.family == socket.AF_UNIX
        allowed = _descriptors_count(UNIX_FD_FRACTION, UNIX_SPARE_FD_COUNT) if is_unix else tcp_descriptors_count()
        # A new socket gets the lowest free descriptor, so its number shows how many descriptors are in use.
        if connection.fileno() > allowed:
            connection.close()
            if self.on_rejected is not None:
                self.on_rejected()
            raise ConnectionAbortedError("too many open files")  # asyncio ignores this and keeps accepting
        tcp.keep_alive(connection, tcp.PATIENT)  # a dead node's connections count against its team
        self._accepted_count = count + 1
        return connection, peer


def _has_hung_up(connection: socket.socket) -> bool:
    poller = select.poll()
    poller.register(connection, getattr(select, "POLLRDHUP", select.POLLHUP))  # only Linux has the former
    return bool(poller.poll(0))


def tcp_descriptors_count() -> int:
    """Return how many file descriptors may be in use when a TCP connection is accepted."""
    return _descriptors_count(TCP_FD_FRACTION, TCP_SPARE_FD_COUNT)


def _descriptors_count(fraction: float, spare_count: int) -> int:
    max_files, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return 1 << 30 if max_files == resource.RLIM_INFINITY else max(int(max_files * fraction), max_files - spare_count)


class BoundSocket(msgspec.Struct, eq=False):
    """A bound, listening socket.

    Attributes:
        address: The bound address, with the actual port if port 0 was requested.
        context: The TLS context, or None for an unencrypted socket.
        inode: The inode of the Unix socket file, used to detect that another process has replaced the file.
    """

    socket: socket.socket
    address: Address
    context: ssl.SSLContext | None
    inode: int = 0
    _read_buffer: memoryview | None = None

    def share_read_buffer(self, transport: asyncio.BaseTransport) -> None:
        """Make a TLS connection read into the listener's buffer, which saves 256 KB for each connection.

        asyncio has no setting for this. It empties the buffer right after each read, so connections can share one.
        """
        tls: Any = getattr(transport, "_ssl_protocol", None)
        if hasattr(tls, "_ssl_buffer_view"):
            if self._read_buffer is None:
                self._read_buffer = memoryview(bytearray(TLS_READ_BYTES))
            tls._ssl_buffer = tls._ssl_buffer_view = self._read_buffer

    def close(self) -> None:
        """Close the socket and delete its Unix socket file, unless the file was replaced. Safe to call twice."""
        self.socket.close()
        if self.address.scheme == "unix":
            path = Path(self.address.path)
            try:
                if path.lstat().st_ino == self.inode:
                    path.unlink()
            except FileNotFoundError:
                pass


def bind(text: str, schemes: tuple[str, ...], alpn: str, tls: Tls | None, remote_auth: bool) -> BoundSocket:
    """Bind a listening socket to the address in `text`.

    Args:
        alpn: The space-separated ALPN protocols to offer over TLS, in order of preference.
        remote_auth: Whether the auth plugin can identify callers from other machines.

    Raises:
        PluginError: If the address is malformed, insecure, in use or not permitted, or has no usable certificate.
    """
    address = parse_listen_address(text, schemes, tls, remote_auth)
    context = _Certificate(tls, alpn).context if address.is_tls and tls is not None else None
    try:
        if address.scheme == "unix":
            return _bind_unix(address)
        return _bind_tcp(address, context)
    except OSError as error:
        raise PluginError(f"cannot listen on {address}: {error.strerror or error}", hint=_hint(error)) from None


def parse_listen_address(text: str, schemes: tuple[str, ...], tls: Tls | None, remote_auth: bool) -> Address:
    """Parse a listen address, and raise `WrongSettings` if it is malformed or insecure.

    `ffd doctor` also runs this check.
    """
    try:
        address = parse_listener(text, schemes)
    except Refusal as refusal:
        raise WrongSettings(refusal.message, hint=refusal.hint, field="daemon.listen") from None
    _check_exposure(address, tls, remote_auth)
    return address


def _check_exposure(address: Address, tls: Tls | None, remote_auth: bool) -> None:
    if address.is_tls and tls is None:
        raise WrongSettings(f"{address} needs a certificate", hint="set daemon.tls_cert and daemon.tls_key")
    if address.is_loopback:
        return
    if not address.is_tls:
        raise WrongSettings(
            f"refusing to listen on {address}: the address is reachable from other machines but does not use TLS",
            hint="use grpcs:// or https:// with a certificate and tokens; for local access only, listen on"
            " a loopback address or a Unix socket",
        )
    if not remote_auth:
        raise WrongSettings(
            f"refusing to listen on {address}: the address is reachable from other machines "
            "but token authentication is not configured",
            hint="set daemon.tokens_file or oidc.issuers, or use a loopback address or a Unix socket",
        )


class _Certificate:
    """A listener's TLS certificate, which is reloaded when its files change.

    Every handshake checks the files, so a renewed certificate applies to the next connection. The constructor raises
    `PluginError` if the initial certificate cannot be loaded.
    """

    def __init__(self, tls: Tls, alpn: str) -> None:
        self._tls = tls
        self._alpn = alpn
        self._stamps = self._stat_files()
        self.context = self._newest = self._load()
        self.context.sni_callback = self._on_handshake  # also called for clients that do not send SNI

    def _on_handshake(self, connection: ssl.SSLObject, name: str | None, context: ssl.SSLContext) -> None:
        stamps = self._stat_files()
        if stamps != self._stamps:
            self._stamps = stamps
            try:
                self._newest = self._load()
            except PluginError as error:  # a renewal may have replaced only one of the two files so far
                logging.getLogger(__name__).warning("%s; continuing with the previous certificate", error.message)
        connection.context = self._newest

    def _stat_files(self) -> list[tuple[int, int, int] | None]:
        stamps: list[tuple[int, int, int] | None] = []
        for path in (self._tls.cert_file, self._tls.key_file):
            try:
                status = os.stat(path)
                stamps.append((status.st_ino, status.st_mtime_ns, status.st_size))
            except OSError:
                stamps.append(None)
        return stamps

    def _load(self) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.minimum_version = ssl.TLSVersion.TLSv1_2
        context.set_alpn_protocols(self._alpn.split())
        cert, key = self._tls.cert_file, self._tls.key_file
        try:
            context.load_cert_chain(cert, key)
        except (OSError, ssl.SSLError) as error:
            raise WrongSettings(
                f"cannot use the certificate {cert} with the key {key}: {error}",
                hint="check that the key matches the certificate and that both are PEM files that the daemon can read",
            ) from None
        return context


def _bind_tcp(address: Address, context: ssl.SSLContext | None) -> BoundSocket:
    host = "127.0.0.1" if address.host == "localhost" else address.host
    family, kind, protocol, _, sockaddr = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM)[0]
    listener = Listener(family, kind, protocol)
    listener._is_tls = context is not None
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(sockaddr)
        listener.listen(BACKLOG)
        listener.setblocking(False)
    except OSError:
        listener.close()
        raise
    bound_address = Address(scheme=address.scheme, host=address.host, port=listener.getsockname()[1])
    return BoundSocket(listener, bound_address, context)


def _bind_unix(address: Address) -> BoundSocket:
    path = Path(address.path).absolute()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    _remove_stale(path)
    listener = Listener(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if sys.platform == "linux":
            os.fchmod(listener.fileno(), 0o600)  # Linux applies this mode at bind, so the file is always private
            listener.bind(str(path))
        else:  # macOS refuses fchmod on a socket. Nobody can connect before `listen`.
            listener.bind(str(path))
            path.chmod(0o600)
        listener.listen(BACKLOG)
        listener.setblocking(False)
        inode = path.lstat().st_ino
    except OSError:
        listener.close()
        raise
    return BoundSocket(listener, Address(scheme="unix", path=str(path)), None, inode)


def _remove_stale(path: Path) -> None:
    """Remove a stale socket file left by a daemon that was killed.

    Raises `PluginError` if the socket is still in use, or if the path is not a socket owned by the current user.
    """
    try:
        status = path.lstat()
    except FileNotFoundError:
        return
    if not stat.S_ISSOCK(status.st_mode) or status.st_uid != os.getuid():
        raise PluginError(
            f"{path} exists and is not a socket owned by the current user",
            hint="remove the file or choose another path",
        )
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError, FileNotFoundError:
            path.unlink(missing_ok=True)
            return
        except TimeoutError, BlockingIOError:
            pass  # the backlog is full, so a process is listening
    raise PluginError(
        f"another daemon is already listening on unix:{path}",
        code="conflict",
        hint="stop it with `ffd daemon stop`; to run both, pass a different --state (for an independent daemon)"
        " or a different --listen (for a standby)",
    )


def _hint(error: OSError) -> str:
    if isinstance(error, PermissionError):
        return "use a port above 1023, or a socket path in a writable directory"
    if isinstance(error, socket.gaierror):
        return "use an IP address or host name that belongs to this machine"
    return "stop the process that is using this port, or choose another port (0 selects a free port)"
