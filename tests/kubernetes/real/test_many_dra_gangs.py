"""The long run of random gangs with claims on a real control plane. `test_control_plane` runs a short one."""

from pathlib import Path

import anyio
import pytest
from support.kubernetes.control_plane import ControlPlane
from support.kubernetes.dra_checks import dra_world, run_random_gangs
from support.kubernetes.plane_fixtures import kubeconfig, plane

__all__ = ["kubeconfig", "plane"]  # fixtures


@pytest.mark.full
def test_200_random_gangs(plane: ControlPlane, kubeconfig: Path, tmp_path: Path) -> None:
    async def scenario() -> None:
        async with dra_world(tmp_path, plane, kubeconfig) as world:
            await run_random_gangs(world, 200, rounds_per_crash=8)

    anyio.run(scenario)
