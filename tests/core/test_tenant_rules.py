"""Tests for a project's maximum priority and run time, fair share between users, and implicit sub-projects."""

from collections import Counter
from random import Random
from typing import Any

import pytest
from support import effort

from ffd.core import events as ev
from ffd.core.commands import Accepted, Cancel, Retry, SetPriority, SetQuota, SetTenant
from ffd.core.spec import Timeouts
from ffd.errors import Refusal
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.cluster import queue_pages

HOUR_MS = 3_600_000


def sweep(count: int, gpu_count: int = 1, **fields: Any) -> Any:
    return submit(spec(task("t", resources=gpus(gpu_count), foreach=tuple(range(count)))), **fields)


def running_by_user(world: Cluster) -> Counter[str]:
    return Counter(live.row.by for _, _, live in world.state.active_attempts())


def test_no_path_leads_above_the_maximum_priority() -> None:
    world = Cluster(nodes(1, gpu_count=1))
    world.send(sweep(1, project="lab/a", priority=900), sweep(1, project="lab/a", priority=900), Cancel(workflow=2))
    world.send(SetTenant(tenant="lab", max_priority=600), SetTenant(tenant="lab/a", max_priority=800))
    world.send(sweep(1, project="other", priority=900), SetTenant(tenant="other", parent="lab"))
    world.restart()
    accepted, refusal, _ = world.send(
        sweep(1, project="lab/new", priority=700), SetPriority(workflow=1, priority=601), Retry(workflow=2)
    )
    assert isinstance(accepted, Accepted) and isinstance(refusal, Refusal)
    assert accepted.warnings == ("the priority was lowered from 700 to the project's maximum of 600",)
    assert refusal.message == "the maximum priority in project lab/a is 600, got 601"
    assert [live.row.priority for live in world.state.workflows.values()] == [600] * 4


@pytest.mark.parametrize(
    ("timeout_ms", "message"),
    [
        (0, "ran longer than 2h, the project's maximum run time"),
        (3 * HOUR_MS, "ran longer than 2h, the project's maximum run time"),
        (HOUR_MS, "ran longer than 1h"),
    ],
)
def test_attempt_ends_at_the_shorter_of_its_timeout_and_the_maximum_run_time(timeout_ms: int, message: str) -> None:
    world = Cluster(nodes(1), {"t": Behaviour(run_ms=9 * HOUR_MS, start_ms=0, stop_ms=0)}, now_ms=1)
    world.send(SetTenant(tenant="", max_run_ms=2 * HOUR_MS), SetTenant(tenant="lab", max_run_ms=5 * HOUR_MS))
    world.send(submit(spec(task("t", timeouts=Timeouts(run_ms=timeout_ms))), project="lab"))
    world.run(60_000)
    world.send(SetTenant(tenant="", max_run_ms=1))  # the running attempt keeps its limit
    if timeout_ms:
        world.restart()
    world.run()
    ((at_ms, ended),) = [entry for entry in world.event_log if isinstance(entry[1], ev.AttemptEnded)]
    assert (at_ms - 1, ended.cause.message) == (min(timeout_ms or 2 * HOUR_MS, 2 * HOUR_MS), message)


@pytest.mark.parametrize("fields", [{"max_priority": 1001}, {"max_priority": -1}, {"max_run_ms": -1}])
def test_invalid_limit_changes_nothing(fields: dict[str, int]) -> None:
    world = Cluster(nodes(1))
    (refusal,) = world.send(SetTenant(tenant="lab", **fields))
    assert isinstance(refusal, Refusal) and "lab" not in world.state.tenancy.nodes


def test_second_user_does_not_wait_behind_a_sweep_or_get_preempted_by_it() -> None:
    world = Cluster(nodes(1, gpu_count=4), {"t": Behaviour(run_ms=HOUR_MS)})
    world.send(SetTenant(tenant="lab", user_fair_share=True))
    world.send(sweep(20, project="lab", by="ann"))
    world.send(sweep(20, project="lab", by="a/b"))
    assert [page.head for page in queue_pages(world.state, "lab")] == ["demo.2/t[0]", "demo.1/t[4]"]
    world.restart()
    world.run(HOUR_MS + 60_000)
    assert running_by_user(world) == {"ann": 2, "a/b": 2}
    world.send(sweep(4, project="lab", by="ann", priority=1000))
    world.run(60_000)
    assert {event.attempt.workflow for event in world.of(ev.AttemptStopping)} <= {1}


def test_user_reclaims_the_nominal_quota_of_the_project() -> None:
    world = Cluster(nodes(2, gpu_count=4), {"t": Behaviour(run_ms=9 * HOUR_MS)})
    for name in "ab":
        world.send(SetQuota(tenant=name, changes={"gpus": {"nominal": 4_000}}))
    world.send(SetTenant(tenant="", user_fair_share=True), sweep(2, 4, project="b", by="bob"))
    world.run(60_000)
    world.send(sweep(1, 4, project="a", by="ann"))
    world.run(60_000)
    assert running_by_user(world) == {"ann": 1, "bob": 1}


def starts_of_cheat(seed: int, *, invents: bool, is_forbidden: bool) -> int:
    """Count the attempts that one user starts in four hours, while competing with colleagues.

    The user tries a new project name for each sweep if `invents` is set, and falls back to the real project.
    """
    rng = Random(seed)
    project, by_user = rng.choice(["lab", "org/lab"]), rng.random() < 0.7
    world = Cluster(nodes(rng.randint(2, 3), gpu_count=4), {"t": Behaviour(run_ms=HOUR_MS)}, is_checked=False)
    world.send(SetTenant(tenant=project, user_fair_share=by_user), SetTenant(tenant=f"{project}/real"))
    world.send(SetTenant(tenant=rng.choice([project, ""]), implicit_subprojects=not is_forbidden))
    colleagues = [
        sweep(60, project=rng.choice([project, f"{project}/real"]), by=f"u{n}") for n in range(rng.randint(1, 3))
    ]
    world.send(sweep(60, project=project, by="first"), *colleagues)
    for number in range(6):
        name = rng.choice([f"{project}/x{number}", f"{project}/real/x{number}", f"{project}/x{number}/y"])
        if not invents or isinstance(world.send(sweep(10, project=name, by="cheat"))[0], Refusal):
            world.send(sweep(10, project=project, by="cheat"))
        if rng.random() < 0.2:
            world.restart()
    world.run(4 * HOUR_MS)
    own = {event.workflow for event in world.of(ev.WorkflowAccepted) if event.by == "cheat"}
    return sum(event.attempt.workflow in own for event in world.of(ev.ItemAdmitted))


@effort.each_seed(range(8), fresh=100)
def test_inventing_subprojects_gains_nothing_where_it_is_forbidden(seed: int) -> None:
    honest = starts_of_cheat(seed, invents=False, is_forbidden=True)
    assert starts_of_cheat(seed, invents=True, is_forbidden=True) == honest


@pytest.mark.parametrize("seed", range(8))
def test_inventing_subprojects_can_gain_where_it_is_allowed(seed: int) -> None:
    """This shows that the test above can detect a gain. Nothing guarantees one, so the seeds are fixed."""
    honest = starts_of_cheat(seed, invents=False, is_forbidden=True)
    assert starts_of_cheat(seed, invents=True, is_forbidden=False) > honest
