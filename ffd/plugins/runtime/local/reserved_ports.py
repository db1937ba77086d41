"""Assign ports to gangs with roles, whose replicas all share this machine's network.

A server may load a model for minutes before it listens, and it stops listening while it restarts. A port that is free
right now may therefore belong to a gang. Each attempt's ports are kept in a file under `<root>/ports`, which survives
the daemon, until the attempt is forgotten.
"""

import contextlib
import os
import random
import socket
from collections.abc import Collection
from functools import cached_property
from itertools import chain, islice

from ffd.core.model import AttemptId
from ffd.host.atomic_file import replace_file
from ffd.plugins.runtime.launch import Unstartable
from ffd.plugins.runtime.local.records import key_of, name_of

# The kernel gives higher ports to outgoing connections, Ray gives lower ones to its workers, and PyTorch uses 29500.
PORTS = range(20_000, 29_000)


class ReservedPorts:
    """The ports of the attempts that have not been forgotten. `root` is the runtime's directory."""

    def __init__(self, root: str) -> None:
        self._directory = f"{root}/ports"

    @cached_property
    def _by_attempt(self) -> dict[AttemptId, list[int]]:
        found = {}
        for name in os.listdir(self._directory) if os.path.isdir(self._directory) else ():
            if key := key_of(name):
                with open(f"{self._directory}/{name}", "rb") as file:
                    found[key[0]] = [int(word) for word in file.read().split() if word.isdigit()]
        return found

    def assign(self, attempt: AttemptId, count: int) -> list[int]:
        """Return the attempt's `count` ports, which the first call chooses. May raise OSError or Unstartable."""
        if len(ports := self._by_attempt.get(attempt, [])) == count:
            return ports
        taken = set(chain.from_iterable(self._by_attempt.values()))
        start = random.SystemRandom().randrange(len(PORTS))  # Other daemons on this machine start elsewhere.
        candidates = (port for port in chain(PORTS[start:], PORTS[:start]) if port not in taken and _is_free(port))
        if len(ports := list(islice(candidates, count))) < count:
            raise Unstartable(
                f"the gang needs {count} ports, but only {len(ports)} from {PORTS[0]} to {PORTS[-1]} are free on this "
                "machine; use fewer replicas or `ports`, or run fewer gangs at once"
            )
        os.makedirs(self._directory, mode=0o700, exist_ok=True)
        replace_file(self._path(attempt), " ".join(map(str, ports)).encode(), durable=False)
        self._by_attempt[attempt] = ports
        return ports

    def release(self, attempt: AttemptId) -> None:
        if self._by_attempt.pop(attempt, None) is not None:
            with contextlib.suppress(OSError):  # `keep_only` tries again after a restart.
                os.unlink(self._path(attempt))

    def keep_only(self, attempts: Collection[AttemptId]) -> None:
        """Release the ports of all other attempts, which a daemon left behind when it crashed."""
        with contextlib.suppress(OSError):
            for attempt in [each for each in self._by_attempt if each not in attempts]:
                self.release(attempt)

    def _path(self, attempt: AttemptId) -> str:
        return f"{self._directory}/{name_of((attempt, 0))}"


def _is_free(port: int) -> bool:
    """Return whether no socket has the port, on any IPv4 or IPv6 address."""
    has_ipv6 = socket.has_dualstack_ipv6()
    with socket.socket(socket.AF_INET6 if has_ipv6 else socket.AF_INET) as probe:
        if has_ipv6:
            probe.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, False)
        try:
            probe.bind(("", port))  # The socket never listens.
        except OSError:
            return False
    return True
