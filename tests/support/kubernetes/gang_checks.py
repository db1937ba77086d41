"""Checks that every gang scheduler must pass."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from ffd.testing.conformance.runtime import CHECKS
from support.kubernetes.kubernetes_world import KubernetesWorld, fake_world

GPUS = 16
# Only the `ffd` backend supports adding replicas to a gang after launch.
SAME_SIZE = [check for check in CHECKS if check.__name__ != "a_late_launch_completes_a_gang"]
Test = Callable[[KubernetesWorld], Awaitable[None]]


def run(test: Test, directory: Path, backend: str, **settings: Any) -> None:
    async def scenario() -> None:
        async with fake_world(directory, gang_backend=backend, **settings) as world:
            await test(world)

    asyncio.run(scenario())
