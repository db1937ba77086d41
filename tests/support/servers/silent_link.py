"""A TCP relay on the loopback interface whose connections can die without FIN or RST. It needs Linux, but not root.

A relay that merely stopped reading would still answer keepalive probes. This one makes the kernel drop the packets.
"""

import asyncio
import ctypes
import socket
import struct
from contextlib import ExitStack, suppress

NAME = "server.test"  # with `resolve_name`, its first address is dead, and its second is the relay
DEAD, LIVE = "127.0.0.2", "127.0.0.1"
SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))  # the BPF program `ret 0`
SETTLE_S = 0.5  # for delayed acknowledgements


def drop_packets(link):
    link.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(DROP_ALL)))


def resolve_name(monkeypatch):
    """Give NAME and `localhost` the addresses DEAD and LIVE."""
    real_lookup = socket.getaddrinfo

    def lookup(name, *args, **options):
        addresses = (DEAD, LIVE) if name in (NAME, "localhost") else (name,)
        return [entry for address in addresses for entry in real_lookup(address, *args, **options)]

    monkeypatch.setattr(socket, "getaddrinfo", lookup)


class SilentLink:
    """A relay from `port` to `target_port`. With `is_frozen`, DEAD accepts connections, as a stopped process does."""

    def __init__(self, target_port, *, is_frozen=False):
        self.is_used = asyncio.Event()
        self._target_port = target_port
        self._stack = ExitStack()
        self._listener = self._stack.enter_context(socket.create_server((LIVE, 0)))
        self._listener.setblocking(False)
        self.port = self._listener.getsockname()[1]
        dead = self._stack.enter_context(socket.create_server((DEAD, self.port)))
        if not is_frozen:
            drop_packets(dead)
        self._sockets, self._cut, self._tasks = [], [], []

    async def __aenter__(self):
        self._tasks.append(asyncio.create_task(self._accept()))
        return self

    async def __aexit__(self, *error):
        for task in self._tasks:
            task.cancel()
        await asyncio.wait(self._tasks)
        self._stack.close()

    async def cut(self, *, accepts=True):
        """Silence the open connections towards both ends. New ones work if `accepts` is set."""
        await asyncio.sleep(SETTLE_S)
        self._cut = [*self._sockets, *([] if accepts else [self._listener])]
        for link in self._cut:
            drop_packets(link)

    def heal(self):
        while self._cut:
            self._cut.pop().setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)

    async def _accept(self):
        loop = asyncio.get_running_loop()
        while True:
            client = self._stack.enter_context((await loop.sock_accept(self._listener))[0])
            server = self._stack.enter_context(socket.create_connection((LIVE, self._target_port)))
            server.setblocking(False)
            self._sockets += [client, server]
            self._tasks += [loop.create_task(_copy(client, server)), loop.create_task(_copy(server, client))]
            self.is_used.set()


async def _copy(source, target):
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        while data := await loop.sock_recv(source, 1 << 16):
            await loop.sock_sendall(target, data)
    with suppress(OSError):
        target.shutdown(socket.SHUT_WR)
