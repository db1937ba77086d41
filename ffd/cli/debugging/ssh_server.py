"""Serve one SSH connection on stdin and stdout, for `ffd ssh-proxy`.

The connection is a pipe between two processes of one user, so it needs no authentication and no lasting host key. The
daemon checks the user's permission for each channel. Whatever would make this process listen on a socket is refused.
"""

import asyncio
import socket
from collections.abc import Awaitable
from contextlib import suppress
from typing import TYPE_CHECKING

import anyio
import asyncssh

from ffd.cli import exit_codes
from ffd.cli.debugging.exec import READ_BYTES, in_thread, read_input, write_all
from ffd.cli.debugging.port_forward import POLL_S, final_state
from ffd.cli.debugging.ssh_channels import Channel, CommandChannel, PortChannel
from ffd.display import terminal
from ffd.errors import FfdError, Refusal
from ffd.plugins.support.concurrency import unwrapped_task_group
from ffd.proto.ffd.v1 import exec_pb2 as pb

if TYPE_CHECKING:
    from anyio.abc import TaskGroup

    from ffd.client.client import Client

# OpenSSH says that a command's reader has gone, as in `ssh HOST yes | head`, only to a server with this prefix.
VERSION = "OpenSSH_compatible_ffd"
LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")


async def serve(client: Client, found: pb.PortForwardResponse) -> int:
    """Connect ssh to the pinned replica `found` until either side ends, and return the exit code."""
    loop = asyncio.get_running_loop()
    stdio_end, server_end = socket.socketpair()  # asyncssh serves only a socket.
    stdio_end.setblocking(False)

    async def copy_input() -> None:
        with suppress(OSError):
            async for data in read_input():
                await loop.sock_sendall(stdio_end, data)
        with suppress(OSError):
            stdio_end.shutdown(socket.SHUT_WR)

    with stdio_end:
        async with unwrapped_task_group() as group:
            server = TaskServer(client, found, group)
            group.start_soon(server.run, server_end)
            group.start_soon(copy_input)
            with suppress(OSError):  # ssh has gone.
                while data := await loop.sock_recv(stdio_end, READ_BYTES):
                    await in_thread(write_all, 1, data)
            group.cancel_scope.cancel()
    return server.exit_code


class TaskServer(asyncssh.SSHServer):
    """Opens the channels that ssh asks for, and runs each in `group`."""

    def __init__(self, client: Client, found: pb.PortForwardResponse, group: TaskGroup) -> None:
        self.exit_code = exit_codes.OK
        self._client = client
        self._found = found
        self._group = group
        self._channels: set[Channel] = set()
        self._last_warning = ""

    async def run(self, link: socket.socket) -> None:
        """Answer the handshake, and disconnect once the task can no longer be reached."""
        try:
            connection = await asyncssh.run_server(
                link,
                config=None,
                server_factory=lambda: self,
                server_version=VERSION,
                server_host_keys=[asyncssh.generate_private_key("ssh-ed25519")],
                gss_host=None,  # The default looks up this machine's name.
                agent_forwarding=False,
                x11_forwarding=False,
                max_sessions=None,  # The daemon's `limits.watchers_count` applies.
                line_editor=False,
                encoding=None,
            )
        except (asyncssh.Error, OSError) as error:
            terminal.say(f"error: the SSH handshake failed: {error}")
            self.exit_code = exit_codes.REFUSED
            return
        reason = await self._wait_for_end()
        connection.disconnect(asyncssh.DISC_BY_APPLICATION, reason)

    async def _wait_for_end(self) -> str:
        """Wait until the connection has no further use, and return the reason.

        Open channels first deliver their output, unless the token has become invalid. Without this end, a shared
        connection to `shell.ffd` would stay with a run that has finished.
        """
        while True:
            await anyio.sleep(POLL_S)
            for channel in list(self._channels):
                channel.end_if_abandoned()
            try:
                state = await final_state(self._client, self._found.replica)
            except FfdError as error:
                is_logged_out = isinstance(error, Refusal) and error.code == "unauthenticated"
                if is_logged_out or not self._channels:
                    self.exit_code = exit_codes.code_of(error)
                    return error.message
            else:
                if state and not self._channels:
                    return f"{self._found.name} has finished ({state})"

    def _start(self, channel: Channel) -> None:
        async def run() -> None:
            try:
                await channel.run()
            finally:
                self._channels.remove(channel)

        self._channels.add(channel)
        self._group.start_soon(run)

    def _warn(self, message: str) -> None:
        """Print why forwarding failed, which ssh hides at the documented LogLevel."""
        if message != self._last_warning:  # A browser opens many connections at once.
            self._last_warning = message
            terminal.say(f"warning: {message}")

    # -------------------------------------------------------------------------------------------- asyncssh's callbacks

    def begin_auth(self, username: str) -> bool:
        return False  # Any user name is accepted, and has no effect.

    def session_requested(self) -> CommandChannel:
        channel = CommandChannel(self._client, self._found.replica)
        self._start(channel)
        return channel

    def connection_requested(
        self, dest_host: str, dest_port: int, orig_host: str, orig_port: int
    ) -> Awaitable[PortChannel]:
        if dest_host.lower() not in LOOPBACK_NAMES:
            message = f'ffd forwards only to the task\'s own ports; use localhost in place of "{dest_host}"'
            self._warn(message)
            raise asyncssh.ChannelOpenError(asyncssh.OPEN_ADMINISTRATIVELY_PROHIBITED, message)
        channel = PortChannel(self._client, self._found.replica, dest_port, self._warn)
        self._start(channel)
        return channel.wait_until_connected()

    def unix_connection_requested(self, dest_path: str) -> bool:
        self._warn("ffd cannot forward to a Unix socket; let the server listen on a TCP port")
        return False

    def server_requested(self, listen_host: str, listen_port: int) -> bool:
        self._warn("ffd cannot forward connections from the task (-R)")
        return False

    def unix_server_requested(self, listen_path: str) -> bool:
        return self.server_requested(listen_path, 0)
