"""Find the rank that a hung gang waits for, from the dumps of PyTorch's flight recorder in one gang role.

A dump says whether its rank waits in a collective operation, and gives that call's process group and sequence number.

    The dumps show that                                                  Verdict
    ranks called different operations under one group and number         `mismatch`, which blames no node
    all ranks wait                                                       `all-joined`
    the ranks that do not wait, or wrote no dump, are in one replica     `awaited`, or `lead-rank` for rank 0 alone
    anything else, or a dump is unusable                                 none

A replica without any dump sends no report, and neither does one whose node is frozen. Its ranks are those that no
other replica has.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from ffd.core.hangs.verdicts import awaited, numbers_text, ranks_text, shown
from ffd.core.model import Hang
from ffd.core.row_parts.rank_states import RankState, ReplicaDumps
from ffd.core.text import counted


class _Rank(NamedTuple):
    rank: int
    replica: int
    state: RankState


def judge_dumps(dumps: Mapping[int, ReplicaDumps], replicas: Sequence[int], nodes: Sequence[str]) -> Hang | None:
    """Return the verdict for some `replicas`, or None. `dumps` and `nodes` are indexed by replica."""
    ranks = _all_ranks(dumps, replicas)
    waiting = [each for each in ranks if each.state.status == "waiting"]
    if not waiting or any(each.state.status == "unknown" for each in ranks):
        return None
    mismatch = _mismatch(ranks, nodes)
    if mismatch is not None:
        return mismatch

    usual, usual_count = Counter([_call(each.state) for each in waiting]).most_common(1)[0]
    where = "" if usual_count == len(waiting) else "calls such as "
    waited = f"{counted(len(waiting), 'rank')} waited in {where}{usual}"
    absent = [each for each in ranks if each.state.status != "waiting"]
    if not absent:
        advice = "check the network links and the GPUs"
        if len({each.state.group for each in waiting}) > 1:
            advice += ", and the order of the program's collectives"
        return Hang("all-joined", f"all {waited}, so no rank was missing; {advice}")

    replica = absent[0].replica
    if any(each.replica != replica for each in absent) or _have_joined(absent, waiting):
        return None
    has_dump = any(each.state.status == "idle" for each in absent)
    finding = "which had not joined" if has_dump else "which wrote no flight recorder dump"
    return awaited(waited, [each.rank for each in absent], replica, nodes[replica], finding)


def _all_ranks(dumps: Mapping[int, ReplicaDumps], replicas: Sequence[int]) -> list[_Rank]:
    """List the job's ranks in order. Return nothing if the reports do not describe exactly one job."""
    sizes = {dumps[replica].world_size for replica in replicas if replica in dumps}
    silent = [replica for replica in replicas if replica not in dumps]
    if len(sizes) != 1 or len(silent) > 1:
        return []
    by_rank: dict[int, _Rank] = {}
    for replica in replicas:
        for state, numbers in dumps[replica].states if replica in dumps else ():
            for number in numbers:
                if number in by_rank:  # Each replica runs a job of its own.
                    return []
                by_rank[number] = _Rank(number, replica, state)

    world_size = sizes.pop()
    if world_size > 2 * len(by_rank):  # One replica cannot have that many ranks.
        return []
    for number in range(world_size):
        if number not in by_rank:
            if not silent:
                return []
            by_rank[number] = _Rank(number, silent[0], RankState("missing"))
    return [by_rank[number] for number in range(world_size)]


def _have_joined(absent: list[_Rank], waiting: list[_Rank]) -> bool:
    """Return whether an `absent` rank has already finished the call in which its group waits.

    That happens after a broken link, and the rank is then not the cause.
    """
    latest: dict[str, int] = {}
    for each in waiting:
        latest[each.state.group] = max(each.state.number, latest.get(each.state.group, 0))
    return any(0 < latest.get(each.state.group, 0) <= each.state.number for each in absent)


def _mismatch(ranks: list[_Rank], nodes: Sequence[str]) -> Hang | None:
    """Name the fewest ranks that called another operation than their peers, under the same group and number."""
    calls: dict[tuple[str, int], dict[str, list[_Rank]]] = {}
    for each in ranks:
        state = each.state
        if state.number:
            calls.setdefault((state.group, state.number), {}).setdefault(state.operation, []).append(each)
    for by_operation in calls.values():
        if len(by_operation) > 1:
            callers = sorted(by_operation.values(), key=lambda group: -len(group))
            most, odd = callers[0], callers[-1]
            replica = odd[0].replica
            numbers = [each.rank for each in odd]
            names = numbers_text(numbers)
            if all(each.replica == replica for each in odd):
                names = ranks_text(numbers, replica, nodes[replica])
            others = f"{counted(len(most), 'rank')} called {_call(most[0].state)}"
            text = f"{names} called {_call(odd[0].state)}, but {others}; this is an error in the program"
            return Hang("mismatch", text, numbers[0], replica)
    return None


def _call(state: RankState) -> str:
    """Describe a call, as in "all_reduce 7219 (train.py:26 in step)"."""
    text = shown(state.operation)
    if state.number:
        text += f" {state.number}"
    if state.place:
        text += f" ({shown(state.place)})"
    return text
