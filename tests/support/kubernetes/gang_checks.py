"""Checks that every gang scheduler must pass."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from ffd.testing.conformance.runtime import CHECKS
from support.kubernetes.kubernetes_world import KubernetesWorld, fake_world

GPUS = 16
# Only the `ffd` backend supports adding replicas to a gang after launch.
SAME_SIZE = [check for check in CHECKS if check.__name__ != "a_late_launch_completes_a_gang"]
# These checks do not depend on who admits a gang. CI runs them on the fakes and on the plain real control plane.
BACKEND_NEUTRAL = {
    "outputs_come_with_the_exit", "concurrent_exits_are_all_reported",
    "report_only_launch_reports_unknown_replicas_as_lost", "report_only_launch_resends_status_after_a_restart",
    "ignoring_sigterm_leads_to_sigkill_after_the_grace_period", "a_shorter_grace_wins",
    "an_attempt_that_never_started_can_be_stopped", "an_exited_replica_can_be_stopped",
    "running_replicas_are_not_forgotten", "the_inventory_is_sorted", "inventory_changes_are_reported_immediately",
    "capabilities_and_placements_are_reported", "demand_is_accepted_at_any_time",
}  # fmt: skip
Test = Callable[[KubernetesWorld], Awaitable[None]]


def run(test: Test, directory: Path, backend: str, **settings: Any) -> None:
    async def scenario() -> None:
        async with fake_world(directory, gang_backend=backend, **settings) as world:
            await test(world)

    asyncio.run(scenario())
