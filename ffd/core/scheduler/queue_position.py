"""Who goes before a waiting gang, and why: tenants by their shares, level by level; inside its project by priority,
what waiting earned, and submit order. Bounded: it looks at so many tenants and gangs, not at all that wait.

Called by `explain`. Never here: the order itself (admit.order).
"""

from __future__ import annotations

from itertools import islice
from typing import NamedTuple

from ffd.core.queue.groups import (
    ENTRY_RANK,
    ENTRY_READY_SINCE,
    KEY_BORROWS,
    KEY_SHARE,
    Branch,
    Entry,
    Key,
    Lane,
    item_key,
)
from ffd.core.quota.fair_share import BILLION
from ffd.core.scheduler.pending_item import Subject, Visibility, entry_of
from ffd.core.scheduler.queue_order import bonus_of, key_of
from ffd.core.state.apply import State
from ffd.core.text import counted, some

TENANTS_LOOKED_COUNT = 1_000  # at each level
GANGS_LOOKED_COUNT = 1_000  # of its own project


class Before(NamedTuple):
    """A tenant that goes first, and the level beside it to which the gang belongs (`own`); shares in billionths."""

    tenant: str
    own: str
    has_lower_share: bool
    is_within: bool  # within what is guaranteed to it, while the other would borrow
    share: int
    own_share: int


class Ahead(NamedTuple):
    """`tenants` go first; of its own project the gangs counted here. `is_exact` False: there are more."""

    tenants: tuple[Before, ...]
    hidden_count: int  # tenants that the reader may not see
    urgent: int  # gangs of a higher priority
    older: int  # of the same priority
    aged: int  # of a lower one, which waited longer
    is_exact: bool

    @property
    def before_count(self) -> int:
        return len(self.tenants) + self.hidden_count + self.urgent + self.older + self.aged

    @property
    def position(self) -> int:
        """1 = next; a tenant that goes first counts as one."""
        return self.before_count + 1 if self.is_exact else 0

    def facts(self) -> dict[str, object]:
        return {
            "tenants": [
                {"tenant": one.tenant, "share": one.share / BILLION, "own_share": one.own_share / BILLION}
                for one in self.tenants[:20]
            ],
            "tenant_count": len(self.tenants) + self.hidden_count,
            "higher_priority_count": self.urgent,
            "submitted_before_count": self.older,
            "waited_longer_count": self.aged,
            "is_exact": self.is_exact,
        }


def ahead_of(state: State, lane: Lane, it: Subject, sight: Visibility) -> Ahead:
    """Whoever goes before this item, as shares are now."""
    tenants, hidden, is_all_tenants = _tenants(state, lane, sight)
    urgent, older, aged, is_all = _own(state, lane, it)
    return Ahead(tuple(tenants), hidden, urgent, older, aged, is_all and is_all_tenants)


def _tenants(state: State, lane: Lane, sight: Visibility) -> tuple[list[Before], int, bool]:
    found: list[Before] = []
    hidden, is_exact = 0, True
    at = lane.branch
    while at.parent is not None:
        mine = key_of(state, at)
        beside = islice(at.parent.tenant.children.values(), TENANTS_LOOKED_COUNT)
        is_exact = is_exact and len(at.parent.tenant.children) <= TENANTS_LOOKED_COUNT
        for tenant in beside:
            branches = state.lanes.branches.get(tenant.path)
            if tenant is at.tenant or not branches or not tenant.is_open:
                continue
            key = min(key_of(state, branch) for branch in branches.values())
            if key < mine and any(has_work(state, branch) for branch in branches.values()):
                if sight.tenant(tenant.path):
                    found.append(_before(tenant.label, at.tenant.label, key, mine))
                else:
                    hidden += 1
        at = at.parent
    return found, hidden, is_exact


def _before(tenant: str, own: str, key: Key, mine: Key) -> Before:
    share, own_share = key[KEY_SHARE], mine[KEY_SHARE]
    return Before(tenant, own, share < own_share, mine[KEY_BORROWS] and not key[KEY_BORROWS], share, own_share)


def has_work(state: State, branch: Branch) -> bool:
    """Does anything wait there that may start?"""
    if branch.lane is not None and branch.lane.head(state, None) is not None:
        return True
    return any(has_work(state, child) for child in branch.children.values())


def _own(state: State, lane: Lane, it: Subject) -> tuple[int, int, int, bool]:
    """Gangs of its own project that are more urgent: by priority, by submit order, by what waiting earned."""
    entry = entry_of(state, it, lane)
    bonus = bonus_of(state, lane)
    stands = _stands(lane, entry, it.key)
    if stands is None:
        return 0, GANGS_LOOKED_COUNT, 0, False
    rank = stands[ENTRY_RANK]
    mine = (rank - bonus.of(stands) if bonus else rank, stands)
    by_priority = by_order = by_aging = 0
    left = GANGS_LOOKED_COUNT
    for branch in state.lanes.branches.get(lane.branch.tenant.path, {}).values():
        own = branch.lane
        for other in own.ahead(mine, bonus, left) if own is not None and left else ():
            left -= 1
            if own is not None and state.is_eligible(other, own):
                by_priority += other[ENTRY_RANK] < rank
                by_order += other[ENTRY_RANK] == rank
                by_aging += other[ENTRY_RANK] > rank
    return by_priority, by_order, by_aging, left > 0


def _stands(lane: Lane, entry: Entry, key: tuple[int, int, int]) -> Entry | None:
    """Its entry as it is in the lane, found among the first; None = too far behind. One that is not there yet stands
    as it would."""
    behind = (entry[ENTRY_RANK], (*entry[:ENTRY_READY_SINCE], 1 << 62, 0))
    count = 0
    for other in lane.ahead(behind, None, GANGS_LOOKED_COUNT):
        count += 1
        if item_key(other) == key and other[ENTRY_RANK] == entry[ENTRY_RANK]:
            return other
    return entry if count < GANGS_LOOKED_COUNT else None


def ahead_text(ahead: Ahead) -> str:
    """Who goes first, in words."""
    if not ahead.is_exact and not ahead.tenants:
        return f"more than {GANGS_LOOKED_COUNT} gangs are ahead of it"
    parts = [_tenant_text(one) for one in ahead.tenants[:3]]
    if len(ahead.tenants) > 3:
        parts.append(f"{len(ahead.tenants) - 3} more tenants")
    if ahead.hidden_count:
        parts.append(f"{counted(ahead.hidden_count, 'other tenant')} with a lower share, or less borrowed")
    for count, why in (
        (ahead.urgent, "with a higher priority"),
        (ahead.older, "with the same priority, submitted earlier"),
        (ahead.aged, "that waited longer"),
    ):
        if count:
            parts.append(f"{counted(count, 'gang')} of its project {why}")
    return "ahead of it: " + some(parts, most=6) if parts else "next in line"


def _tenant_text(one: Before) -> str:
    if one.is_within:
        return f"tenant {one.tenant} (within what is guaranteed to it; {one.own} would borrow)"
    if not one.has_lower_share:
        return f"tenant {one.tenant} (it has as much, {one.share / BILLION:.1%}, and was served longer ago)"
    shares = f"{one.share / BILLION:.1%} of the cluster for its weight; {one.own} has {one.own_share / BILLION:.1%}"
    return f"tenant {one.tenant} (has {shares})"
