"""A stand-in for the system bus and systemd-logind, through which a real kubelet learns that its node shuts down.

It implements the few D-Bus messages that one kubelet needs, and serves them on an abstract socket.
"""

import contextlib
import itertools
import os
import socket
import struct
import threading

RETURN, SIGNAL = 2, 4
PATH, INTERFACE, MEMBER, REPLY_SERIAL, SIGNATURE, UNIX_FDS = 1, 2, 3, 5, 8, 9  # The codes of header fields.
MAX_DELAY_US = 3_600_000_000  # With a delay below its grace period, the kubelet would try to reconfigure logind.


def padded(data: bytes) -> bytes:
    return data + bytes(-len(data) % 8)


def encoded(kind: str, value: str | int) -> bytes:
    """Encode a value of type `u` (integer), `s` (string), `o` (object path) or `g` (signature)."""
    if isinstance(value, int):
        return struct.pack("<I", value)
    return struct.pack("<B" if kind == "g" else "<I", len(value)) + value.encode() + b"\0"


class FakeLogind:
    def __init__(self, name: str) -> None:
        self.address = f"unix:abstract={name}"
        self._serials = itertools.count(1)
        self._listener = socket.socket(socket.AF_UNIX)
        self._listener.bind(f"\0{name}")
        self._listener.listen()
        threading.Thread(target=self._serve, daemon=True).start()

    def announce_shutdown(self, is_active: bool) -> None:
        """Tell the kubelet that a shutdown begins, or that it was cancelled."""
        fields = [
            (PATH, "o", "/org/freedesktop/login1"),
            (INTERFACE, "s", "org.freedesktop.login1.Manager"),
            (MEMBER, "s", "PrepareForShutdown"),
        ]
        self._link.sendall(self._message(SIGNAL, fields, "b", encoded("u", int(is_active))))

    def _serve(self) -> None:
        self._link, _ = self._listener.accept()
        with contextlib.suppress(OSError), self._link.makefile("rb") as stream:
            while (line := stream.readline().strip(b"\0\r\n")) not in (b"BEGIN", b""):
                answers = {b"AUTH": b"REJECTED EXTERNAL", b"NEGOTIATE_UNIX_FD": b"AGREE_UNIX_FD"}
                self._link.sendall(answers.get(line, b"OK " + b"0" * 32) + b"\r\n")
            while header := stream.read(16):
                body_bytes, serial, fields_bytes = struct.unpack("<III", header[4:])
                self._reply(serial, stream.read(fields_bytes + -fields_bytes % 8 + body_bytes))

    def _reply(self, serial: int, call: bytes) -> None:
        fields: list[tuple[int, str, str | int]] = [(REPLY_SERIAL, "u", serial)]
        if encoded("s", "Inhibit") in call:
            with open(os.devnull) as lock:
                message = self._message(RETURN, [*fields, (UNIX_FDS, "u", 1)], "h", encoded("u", 0))
                socket.send_fds(self._link, [message], [lock.fileno()])
        elif encoded("s", "InhibitDelayMaxUSec") in call:
            variant = padded(encoded("g", "t")) + struct.pack("<Q", MAX_DELAY_US)
            self._link.sendall(self._message(RETURN, fields, "v", variant))
        elif encoded("s", "Hello") in call:
            self._link.sendall(self._message(RETURN, fields, "s", encoded("s", ":1.1")))
        else:
            self._link.sendall(self._message(RETURN, fields, "", b""))

    def _message(self, kind: int, fields: list[tuple[int, str, str | int]], signature: str, body: bytes) -> bytes:
        table = b""
        for code, value_kind, value in [*fields, (SIGNATURE, "g", signature)]:
            table = padded(table) + bytes([code]) + encoded("g", value_kind) + encoded(value_kind, value)
        return (
            padded(struct.pack("<cBBBIII", b"l", kind, 0, 1, len(body), next(self._serials), len(table)) + table) + body
        )
