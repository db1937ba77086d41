"""Test that a task cannot use a long grace period to keep its resources, whatever the reason for stopping it."""

import pytest
from support.core.guarantee_worlds import DAY, HOUR, MINUTE, Job, SharedCluster, pool

from ffd.core.commands import Cancel, Drain, SetTenant, Uncordon
from ffd.core.policy import Policy

LIMIT_MS = 5 * MINUTE


@pytest.mark.parametrize("reason", ["preemption", "timeout", "max-run-time", "cancel", "drain"])
def test_owner_gets_its_quota_back_from_a_borrower_that_is_already_stopping(reason: str) -> None:
    cluster = SharedCluster(pool(1), {"a": {"gpus": (8, None)}}, Policy(max_grace_ms=LIMIT_MS), check=1)
    if reason == "max-run-time":
        cluster.world.send(SetTenant(tenant="b", max_run_ms=HOUR))
    cluster.submit(0, Job("b", 8, grace_ms=30 * DAY, declared_ms=HOUR if reason == "timeout" else 0))
    if reason == "cancel":
        cluster.world.feed([(HOUR, Cancel(workflow=1), None)])
    if reason == "drain":
        cluster.world.send(Drain(nodes=("H100-000",), at_ms=HOUR))
        cluster.world.feed([(HOUR + 1, Uncordon(nodes=("H100-000",)), None)])
    owner = cluster.submit(HOUR + MINUTE, Job("a", 8))
    cluster.run(DAY)
    assert owner.starts == [HOUR + LIMIT_MS + (MINUTE if reason == "preemption" else 0)]
