"""Fair share between the users of a project, which orders gangs of equal priority.

The user with the lowest dominant share of the cluster goes first, and then the one who has gone longest without a
start. Only the user's running work in that project counts. For example, Ann runs a sweep and Bob runs nothing:

    gang                    priority   order
    Ann's urgent job        600        first
    Bob's job               500        second
    Ann's sweep, earlier    500        third

Aging must not undo this, or Ann's sweep would outrank Bob's new job after a hundred starts. While several users have
gangs of one priority, all those gangs therefore count only the points that the newest has gained.

A *lane* is one user's queue of similar gangs, and a gang's *rank* is its negated priority. *Aging* gives a waiting gang
priority *points* as other gangs of its project start.
"""

from typing import Final

from ffd.core.queue.groups import AgingBonus, Key, Lane
from ffd.core.quota.fair_share import dominant_share_billionths
from ffd.core.state.apply import State

TURN_SHARE: Final = 0  # the index of the share in the result of `turn_of`
ONLY_USER: Final[Key] = ()
_IDLE_USER: Final[Key] = (0, 0)


def turn_of(state: State, lane: Lane) -> Key:
    """Return the key that sorts the lane's user among the project's users: (share, when a gang last started)."""
    if not state.ready_queue.has_several_users(lane.project):
        return ONLY_USER
    account = state.allocations.users.find(lane.user, lane.project)
    if account is None:
        return _IDLE_USER
    return dominant_share_billionths(state.tenancy, account.usage), account.last_sequence


def shared_points(state: State, project: str, bonus: AgingBonus) -> dict[int, int]:
    """Map each queue rank at which several of the project's users wait to the aging points that their gangs count.

    Only the first gang of each lane and rank is read. The result is cached until the queue changes.
    """
    queue = state.ready_queue
    cached = queue.shared_points.get(project)
    if cached is not None and cached[0] == queue.stamp:
        return cached[1]

    least_points: dict[int, int] = {}
    users: dict[int, set[str]] = {}  # only counted
    for lane in queue.lanes_of(project):
        lane.head(state, None)  # This drops the stale entries at the front of each rank.
        for rank, heap in lane.levels.items():
            if heap:
                points = bonus.of(heap[0])
                least_points[rank] = min(points, least_points.get(rank, points))
                users.setdefault(rank, set()).add(lane.user)
    shared = {rank: points for rank, points in least_points.items() if len(users[rank]) > 1}
    queue.shared_points[project] = queue.stamp, shared
    return shared
