"""The typed, asynchronous gRPC client that the CLI and the dashboard use.

For scripts and notebooks, `ffd.submit` and `ffd.connect` are simpler and have no dependencies.
"""

from ffd._compat import moved

moved.install()

from ffd.client._client import Client  # noqa: E402 (the import hook must come first)

__all__ = ["Client"]
