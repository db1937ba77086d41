"""GPUs that other programs fill go only to jobs that need them, and keep no job from running."""

import random

import pytest
from msgspec.structs import replace
from support.effort import seeds

from ffd.core.model import Node
from ffd.core.reports import InventoryReported
from ffd.core.spec import Gang, Resources
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.role_builders import roles_task
from ffd.views.cluster import gpu_pages
from ffd.views.why import explain

HALF = Resources(gpu_count=1, gpu_millis=500)
JOBS = (  # each with the number of GPUs that it needs
    *((task("t", resources=gpus(count)), count) for count in (1, 1, 2, 3, 4)),
    *((task("t", resources=gpus(1), gang=Gang(count)), count) for count in (2, 4)),
    (task("t", resources=HALF), 1),
    (task("t", resources=HALF, gang=Gang(6)), 3),
    (roles_task((1, gpus(2)), (1, gpus(1))), 3),
    (roles_task((1, gpus(2)), (2, gpus(1))), 4),
)


@pytest.mark.scaled
@pytest.mark.parametrize("seed", seeds(range(40), fresh=0, quick=10))
def test_every_job_runs_on_as_few_filled_gpus_as_it_can(seed: int) -> None:
    rng = random.Random(seed)
    filled = sorted(rng.sample(range(4), rng.randint(1, 4)))
    node = Node("n", "H100", 4, numa=(0, 0, 1, 1), filled_gpus=tuple(filled))
    cluster = Cluster((node,), lambda attempt, rank: Behaviour(run_ms=rng.choice([1_000, 600_000, 7_200_000])))
    jobs = rng.choices(JOBS, k=12)
    cluster.send(*(submit(spec(job), priority=rng.choice([0, 0, 100])) for job, _ in jobs))
    cluster.run(rng.randrange(1_000_000))
    cluster.restart()
    cluster.run()
    assert all(cluster.states(number)[""] == "succeeded" for number in range(1, 13))
    for attempt, launch in cluster.launch_requests.items():
        used = {index for place in launch.places for index in place.gpus}
        lacking = max(0, jobs[attempt.workflow - 1][1] - (4 - len(filled)))
        assert len(filled) == 4 or len(used & set(filled)) == lacking


@pytest.mark.parametrize("later", [(), (0, 1, 2, 3)])
def test_a_trial_waits_and_says_why_until_all_gpus_are_alike(later: tuple[int, ...]) -> None:
    node = Node("n", "H100", 4, filled_gpus=(0,))
    cluster = Cluster((node,))
    cluster.send(*[submit(spec(task("t", resources=gpus(1))))] * 4)
    assert len(cluster.launch_requests) == 3
    assert "much of the memory of 1 GPU" in str(explain(cluster.state, 4, "t", -1, now_ms=cluster.now_ms))
    assert gpu_pages(cluster.state)[0].filled_count == 1
    cluster.send(InventoryReported((replace(node, filled_gpus=later),)))
    assert len(cluster.launch_requests) == 4
