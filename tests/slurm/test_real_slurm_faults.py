"""Faults and time limits on a real Slurm. The scenarios mostly wait, so they run at once, each on its own cluster."""

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest
from support.slurm.slurm_faults import (
    check_cgroup_signals,
    check_dead_daemon,
    check_expiry,
    check_failing_workers,
    check_faults,
    check_site_rules,
    check_slow_signals,
    check_suspension,
)
from support.slurm.slurm_training import check_training

SEED = int(os.environ.get("SLURM_FAULTS_SEED", "1"))
SCENARIOS = {
    "a_worker_without_a_task_or_a_daemon_ends_its_allocation": check_dead_daemon,
    "a_signal_to_the_guard_alone_reaches_the_tasks": check_cgroup_signals,
    "a_task_that_exits_before_its_worker_is_signalled_is_preempted": check_slow_signals,
    "only_a_long_suspension_requeues_a_task": check_suspension,
    "jobs_follow_the_sites_limits_and_drains": check_site_rules,
    "the_pool_pauses_when_workers_keep_failing": check_failing_workers,
    "an_allocation_expires_with_the_right_causes": check_expiry,
    "every_task_ends_once_with_the_right_cause": partial(check_faults, SEED),
    "training_crosses_three_time_limits": check_training,
}
SAFETY = {"every_task_ends_once_with_the_right_cause", "training_crosses_three_time_limits"}


@pytest.fixture(scope="module")
def outcomes(request):
    """Start the scenarios of the selected tests."""
    names = [item.callspec.params["name"] for item in request.session.items if item.path == request.path]
    with ThreadPoolExecutor(len(names)) as pool:
        yield {name: pool.submit(SCENARIOS[name]) for name in names}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.safety if name in SAFETY else ()) for name in SCENARIOS]
)
def test_scenario(outcomes, name):
    outcomes[name].result()
