"""Choose the ports of servers that tests start.

A port from `bind(0)` is not safe to pass to a server: until the server listens, and while it restarts, the kernel may
give that port to any other socket. These ports are below the kernel's range, and each pytest worker has its own block.
"""

import itertools
import os
import secrets
import socket

FIRST_PORT, BLOCK_SIZE, BLOCKS_COUNT = 12_000, 1_000, 8  # below the local runtime's ports for tasks
_offsets = itertools.count(secrets.randbelow(BLOCK_SIZE))  # A random start keeps concurrent test runs apart.


def free_ports(count: int) -> list[int]:
    """Return `count` distinct ports that are free on 127.0.0.1."""
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    first = FIRST_PORT + worker % BLOCKS_COUNT * BLOCK_SIZE
    candidates = (first + offset % BLOCK_SIZE for offset in itertools.islice(_offsets, BLOCK_SIZE))
    ports = list(itertools.islice(filter(_is_free, candidates), count))
    if len(ports) < count:
        raise OSError(f"fewer than {count} ports are free from {first} to {first + BLOCK_SIZE - 1}")
    return ports


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
