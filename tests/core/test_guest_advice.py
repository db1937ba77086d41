"""`ffd why` advises no timeout that earlier runs of a task have exceeded."""

import pytest
from support.core.guarantee_worlds import HOUR, MINUTE, Job, SharedCluster, pool

from ffd.cli.viewing.why import text
from ffd.core.policy import Policy
from ffd.core.spec import Retry
from ffd.views.why import explain

BEGIN = 20 * HOUR  # By then, a guest may take five hours if it can be stopped, and otherwise 37 minutes.


def answer_for(usual_ms: int, **fields: object) -> str:
    """Return `ffd why` for a task that usually takes `usual_ms`, beside a gang that waits for a service."""
    cluster = SharedCluster(pool(4), {}, Policy(overtakes_count=0))
    cluster.submit(1, Job("apps"))
    cluster.submit(2, Job("vision", run_ms=usual_ms, declared_ms=12 * HOUR, name="tune"))
    cluster.submit(10 * HOUR, Job("llm", 8, 4, HOUR))
    cluster.submit(BEGIN, Job("vision", declared_ms=12 * HOUR, name="tune", fields=fields))
    cluster.run(BEGIN + 1)
    page = explain(cluster.world.state, 4, "tune", 0, cluster.world.now_ms)
    return " ".join(text(page, is_whole=False).split())


@pytest.mark.parametrize("fields", [{}, {"retry": Retry(max_count=1)}], ids=["plain", "retry"])
def test_task_that_is_too_long_for_any_guest_gets_no_timeout(fields: dict) -> None:
    answer = answer_for(8 * HOUR, **fields)
    assert "it usually takes 8h" in answer and "timeout.run" not in answer


def test_task_that_is_too_long_unless_it_can_be_stopped_gets_only_that_advice() -> None:
    answer = answer_for(2 * HOUR)
    assert "safe to run twice, and a timeout.run of 3h59m or less" in answer
    assert "timeout.run of 29m" not in answer


def test_short_task_with_a_generous_timeout_gets_a_shorter_one() -> None:
    assert "a timeout.run of 29m or less" in answer_for(10 * MINUTE)
