"""Find out what a state directory holds and whether a daemon serves it, without calling the daemon."""

from __future__ import annotations

import os
import socket

from ffd.portable.contexts import Config

PROBE_SECONDS = 2.0
SOCKET_PATH_BYTES = 100  # fits on Linux and macOS
TEMPORARY_FILE = "temporary.json"  # describes the running temporary daemon, unless it simulates nodes


def is_listening(address: str) -> bool:
    """Return whether the Unix socket at `address` accepts connections. Always return True for a network address."""
    path = address.removeprefix("unix:")
    if path == address:
        return True
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(PROBE_SECONDS)
        try:
            probe.connect(path)
        except TimeoutError:
            return True  # a daemon is listening but busy
        except OSError:
            return False
    return True


def has_state(config: Config) -> bool:
    """Return whether the configured state directory contains a database."""
    return os.path.exists(f"{config.state.text}/ffd.db")
