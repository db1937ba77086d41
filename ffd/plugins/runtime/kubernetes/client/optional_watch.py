"""Run watches that ffd can work without. If a permission is missing, only the information from that watch is lost."""

import asyncio
import logging
from typing import Any

from ffd.errors import PluginError
from ffd.plugins.runtime.kubernetes.client.reflector import Reflector

RETRY_S = 60.0  # Interval for checking whether the permission has been granted.

_log = logging.getLogger(__name__)


async def watch_optional(reflector: Reflector[Any], warning: str) -> None:
    """Run a list-and-watch loop until cancelled. If Kubernetes denies it, log `warning` once and keep trying."""
    has_warned, reflector.is_optional = False, True
    while True:
        try:
            await reflector.run()
        except PluginError as error:
            if not has_warned:
                _log.warning("%s: %s", warning, error.message)
            has_warned = True
            reflector.is_synced.set()  # Do not hold up the daemon's start.
        await asyncio.sleep(RETRY_S)
