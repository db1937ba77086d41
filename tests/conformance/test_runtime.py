"""Run the conformance suite against the local and virtual runtimes."""

import asyncio
from collections.abc import Callable
from pathlib import Path

import pytest
from support.conformance.runtime_worlds import LocalWorld, PlacingWorld, VirtualWorld

from ffd.testing.conformance.runtime import CHECKS, Check, World

pytestmark = pytest.mark.process

WORLDS = (LocalWorld, VirtualWorld, PlacingWorld)


@pytest.mark.slow
@pytest.mark.parametrize("world", WORLDS, ids=lambda world: world.__name__)
@pytest.mark.parametrize("check", CHECKS, ids=lambda check: check.__name__)
def test_conformance(world: Callable[[Path], World], check: Check, tmp_path: Path) -> None:
    asyncio.run(check(world(tmp_path)))
