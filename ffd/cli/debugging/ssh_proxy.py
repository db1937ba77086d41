"""The `ffd ssh-proxy` command, which ssh starts as its ProxyCommand.

    ssh ◄── SSH on stdin and stdout ──► ffd ssh-proxy ◄── one Exec call per channel ──► daemon ◄──► task

The SSH protocol ends in this process, so the daemon and the task see the calls of `ffd exec` and `ffd port-forward`.
`ssh_server` serves the connection, and `ssh_channels` its channels. Only they import the optional `asyncssh`.
"""

import os
import re
import signal
import struct
import sys
from contextlib import suppress
from importlib import import_module
from typing import TYPE_CHECKING

import click

from ffd.cli import exit_codes
from ffd.cli.debugging.exec import RANK, READ_BYTES, replica_of, write_all
from ffd.cli.debugging.port_forward import pin_replica
from ffd.cli.refs import ROLE_PATTERN, Target, parse
from ffd.cli.session import ClientCommand, Session, pass_session
from ffd.errors import FfdError, Refusal
from ffd.host.installation import extra_hint

if TYPE_CHECKING:
    from ffd.client.client import Client

SSH_PORT = 22  # The audit log shows each connection as a check of this port.
# A run's number starts with a digit, and a task's name with a letter.
HOST_NAME = re.compile(r"(?P<run>[a-z0-9][a-z0-9_-]*(?:\.[0-9]+)?)(?:\.(?P<task>[a-z][a-z0-9_]*))?")
MSG_DISCONNECT, BY_APPLICATION = 1, 11  # from RFC 4253


@click.command("ssh-proxy", cls=ClientCommand)
@click.argument("host", metavar="HOST|REF[/TASK]")
@RANK
@ROLE_PATTERN
@pass_session
def ssh_proxy(session: Session, host: str, rank: int | None, role: str = "") -> int:
    """Let ssh, scp, rsync, git and editors reach a running task.

    Add these lines to ~/.ssh/config, and connect to RUN.ffd or RUN.TASK.ffd, as in `ssh llm.3.train.ffd`:

    \b
      Host *.ffd
        ProxyCommand ffd ssh-proxy '%n'
        StrictHostKeyChecking no
        UserKnownHostsFile /dev/null
        LogLevel ERROR

    Commands have the task's directory, variables and GPUs. The image needs no SSH server, and you need no key. You
    need the extra `ssh`, and `exec` for a colleague's run.

    See `ffd docs shell#use-ssh-and-your-editor`.
    """

    async def work(client: Client) -> int:
        found = await pin_replica(client, await replica_of(client, target, rank, role), SSH_PORT)
        if os.isatty(0):
            raise click.UsageError(f"{found.name} is reachable, but this command is meant to be ssh's ProxyCommand")
        from ffd.cli.debugging.ssh_server import serve

        # Ctrl+c is for ssh, which then ends the connection, unless other sessions share it (ControlPersist).
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        return await serve(client, found)

    try:
        target = target_of(host)
        _require_library()
        return session.call(work)
    except FfdError as error:
        _refuse_through_ssh("; ".join(exit_codes.format_error(error, session=session)))
        raise
    except click.UsageError as error:
        _refuse_through_ssh(f"error: {error.format_message()}")
        raise


def target_of(host: str) -> Target:
    """Parse a host name such as `llm.3.train.ffd`, in any case, or else a reference such as `llm.3/train`."""
    name = host.lower().removesuffix(".")
    if not name.endswith(".ffd"):
        return parse(host)
    match = HOST_NAME.fullmatch(name.removesuffix(".ffd"))
    if match is None:
        raise click.BadParameter(f'expected RUN.ffd or RUN.TASK.ffd, such as llm.3.train.ffd, got "{host}"')
    return Target(match["run"], match["task"] or "")


def _require_library() -> None:
    try:
        import_module("asyncssh")
    except ImportError as error:
        message = f"`ffd ssh-proxy` needs the package asyncssh ({error})"
        raise Refusal(message, code="unsupported", hint=extra_hint("ssh")) from None


def _refuse_through_ssh(message: str) -> None:
    """Let ssh print an error if it discards this command's stderr, as it does with ControlPersist.

    A server may disconnect before the key exchange, so this needs no library.
    """
    is_discarded = os.path.samestat(os.fstat(2), os.stat(os.devnull))
    if not is_discarded or sys.stdin.isatty() or sys.stdout.isatty():
        return
    text = re.sub(r"[^ -~]", "?", message).encode()
    payload = struct.pack(">BII", MSG_DISCONNECT, BY_APPLICATION, len(text)) + text + bytes(4)
    padding_bytes = 8 + -(5 + len(payload)) % 8
    packet = struct.pack(">IB", 1 + len(payload) + padding_bytes, padding_bytes) + payload + bytes(padding_bytes)
    with suppress(OSError):
        write_all(1, b"SSH-2.0-ffd\r\n" + packet)
        while os.read(0, READ_BYTES):  # If its own writes fail, ssh does not read the packet.
            pass
