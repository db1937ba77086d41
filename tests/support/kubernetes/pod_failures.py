"""Make pods fail, and read the reported causes."""

from ffd.core.reports import LaunchFailed, ReplicaExited
from ffd.testing.conformance.runtime import Watched
from support.kubernetes.fake_nodes import Life
from support.kubernetes.kubernetes_world import KubernetesWorld

CRASHES, STUBBORN = Life(exit_code=1, waits=True), Life(waits=True, ignores_term=True)


def script(world: KubernetesWorld, *lives: Life) -> None:
    world.nodes.behave = lambda pod: lives[int(pod["metadata"]["name"].rpartition("-")[2])]


def ends_of(watched: Watched) -> dict[int, ReplicaExited | LaunchFailed]:
    return {each.rank: each for each in watched.reports if isinstance(each, ReplicaExited | LaunchFailed)}


async def end_of(watched: Watched, rank: int) -> ReplicaExited | LaunchFailed:
    await watched.until(lambda _: rank in ends_of(watched))
    return ends_of(watched)[rank]
