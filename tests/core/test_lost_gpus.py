"""A lost GPU gets no work, is named, and holds up only the jobs that need it."""

import random

import pytest
from msgspec.structs import replace

from ffd.core.model import Node
from ffd.core.reports import InventoryReported
from ffd.core.spec import Resources
from ffd.daemon.queries.unfinished_work import can_advance
from ffd.testing.builders import gpus, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster
from ffd.testing.role_builders import roles_task
from ffd.views.cluster import gpu_pages
from ffd.views.why import explain

HEALTHY = Node("n", "H100", 4)
JOBS = (  # each with the number of GPUs that it needs
    *((task("t", resources=gpus(count)), count) for count in (1, 1, 2, 3, 4)),
    (task("t", resources=Resources(gpu_count=1, gpu_millis=500)), 1),
    (roles_task((1, gpus(2)), (1, gpus(1))), 3),
)
DAY_MS = 86_400_000


@pytest.mark.parametrize("seed", range(20))
def test_jobs_run_on_the_other_gpus_or_say_why_they_wait(seed: int) -> None:
    rng = random.Random(seed)
    lost = tuple(sorted(rng.sample(range(4), rng.randint(1, 4))))
    cluster = Cluster((HEALTHY,), lambda attempt, rank: Behaviour(run_ms=rng.choice([1_000, 600_000, 7_200_000])))
    jobs = rng.choices(JOBS, k=10)
    cluster.send(*(submit(spec(job)) for job, _ in jobs))
    earlier = set(cluster.launch_requests)
    faulty = replace(HEALTHY, lost_gpus=lost, gpu_problem="a GPU is lost", filled_gpus=rng.choice([(), (0,)]))
    cluster.send(InventoryReported((faulty,)))
    cluster.run(rng.randrange(1_000_000))
    cluster.restart()
    cluster.run(DAY_MS)

    for attempt in cluster.launch_requests.keys() - earlier:
        assert all(set(place.gpus).isdisjoint(lost) for place in cluster.launch_requests[attempt].places)
    for number, (job, count) in enumerate(jobs, 1):
        if cluster.states(number)[""] != "succeeded":
            assert count > 4 - len(lost)
            assert "on n, a GPU is lost" in str(explain(cluster.state, number, job.name, -1, now_ms=cluster.now_ms))
    (page,) = gpu_pages(cluster.state)
    assert (page.used_count, page.quarantined_count) == (0, len(lost))

    cluster.send(InventoryReported((HEALTHY,)))
    cluster.run()
    assert all(cluster.states(number)[""] == "succeeded" for number in range(1, 11))


def test_a_gang_with_roles_is_not_refused_while_the_gpus_are_being_detected() -> None:
    cluster = Cluster((Node("n", gpu_problem="nvidia-smi has not answered yet"),))
    job, _ = JOBS[-1]
    cluster.send(submit(spec(job)))
    assert can_advance(cluster.state)  # A temporary daemon must not exit.
    assert "has not answered yet" in str(explain(cluster.state, 1, job.name, -1, now_ms=cluster.now_ms))
    cluster.send(InventoryReported((HEALTHY,)))
    cluster.run()
    assert cluster.states(1)[""] == "succeeded"
