"""The rule that divides the daemon's shared limits between teams.

A team is a top-level project with everything below it, so a user cannot gain shares by creating sub-projects. One team
may use a whole limit, but every team can always get an equal share: the limit divided by the number of teams that use
it. At the limit, the daemon makes room in one of two ways:

* If an entry can be taken back, such as a cached result, the team that has the most loses one.
* Otherwise, a team below its share may exceed the limit, up to `OVERDRAFT_FACTOR` times the limit for all teams.

For example, with a limit of 60 live tasks:

    in use                        team        share   room
    nothing                       research    60      60
    research 60                   research    60      0
    research 60                   robotics    30      30
    research 60, robotics 30      speech      20      20
"""

from collections.abc import Mapping
from typing import Final

OVERDRAFT_FACTOR: Final = 2


def team_of(path: str) -> str:
    """Return the team of a project, or of any path that starts with a project."""
    return path.partition("/")[0]


def key_slot_to_evict(team_keys: Mapping[str, Mapping[str, tuple[int, int]]], adding_team: str) -> int:
    """Return the slot (the number of the stored row) of the idempotency key to evict to make room for a new key.

    Choose the oldest key of the team with the most keys, counting the new key for `adding_team`. `team_keys` maps each
    team to its keys, oldest first, and each key to (sequence number, slot).
    """
    candidates = []
    for team, keys in team_keys.items():
        count = len(keys)
        if team == adding_team:
            count += 1
        sequence, slot = next(iter(keys.values()))
        candidates.append((-count, sequence, slot))
    _, _, slot = min(candidates)
    return slot


class TeamUsage:
    """How much of one shared limit each team uses. `amounts` omits the teams that use nothing."""

    def __init__(self) -> None:
        self.amounts: dict[str, int] = {}
        self.total = 0

    def add(self, team: str, amount: int) -> None:
        self.total += amount
        used = self.amounts.get(team, 0) + amount
        if used:
            self.amounts[team] = used
        else:
            self.amounts.pop(team, None)

    def room(self, team: str, limit: int) -> int:
        """Return how much more the team may use. The result is negative if it already has too much."""
        share = max(1, limit // (len(self.amounts) + (team not in self.amounts)))
        overdraft = min(share - self.amounts.get(team, 0), OVERDRAFT_FACTOR * limit - self.total)
        return max(limit - self.total, overdraft)
