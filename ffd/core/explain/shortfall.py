"""How far a gang that does not fit is from fitting: where it comes nearest, what is missing there, who holds it.

By the vectors that placement uses (`rooms`): no walk over nodes. Called by `explain`. Never here: whether it fits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import islice
from typing import Literal, NamedTuple

import numpy as np

from ffd.core.cluster.capacity import NodeSpace
from ffd.core.cluster.topology import SAME_NODE
from ffd.core.model import Attempt, AttemptId
from ffd.core.pages import HolderPage
from ffd.core.scheduler.backfill import Reservation
from ffd.core.scheduler.end_times import FOREVER_MS, end_at_ms
from ffd.core.scheduler.feasibility import closed_hosts
from ffd.core.scheduler.fit_index import FitVectors, Ints, Models, finder_of
from ffd.core.scheduler.pending_item import Subject, Visibility, ask_text
from ffd.core.scheduler.placement import ANY, COMPACT, has_room
from ffd.core.spec import Resources
from ffd.core.state.apply import State
from ffd.core.text import some

HOLDERS_LOOKED_COUNT = 4_096  # attempts that are looked at for who holds what is missing
HOLDERS_SHOWN_COUNT = 5


class Nearest(NamedTuple):
    """`detail`, `facts`: as in Check. `nodes`: those that matter, by index; what they lack keeps the gang waiting."""

    detail: str
    facts: dict[str, object]
    nodes: Ints


def nearest(state: State, it: Subject, domains: frozenset[str], models: Models) -> Nearest:
    """The nearest fit of a gang that does not fit now. With several models, that of which most replicas fit."""
    ask, gang, finder = it.ask, it.task.gang, finder_of(state.space)
    finder.mirror.follow()
    choices = [(model,) for model in ask.gpu_types if models is None or model in models] if ask.gpu_types else [models]
    found = [finder.rooms(ask, choice) for choice in choices or [()]]
    rooms = max(found, key=lambda one: one.total)  # the first of equals: the order of preference
    hosts = np.flatnonzero(rooms.hosts & ~finder.mirror.closed)
    where, there = _best_domain(rooms, gang.topology, domains, hosts)
    size = it.sizes()[-1]
    fit = min(int(rooms.room[there].sum()), size)
    together = min(rooms.total, size)
    facts: dict[str, object] = {"replicas": size, "fit_count": fit, "node_count": int(hosts.size), "where": where}
    fits = f": {fit} of {size} replicas fit now {where}".rstrip() if size > 1 else ", and no node has room"
    words = [f"needs {gang_words(it, size)}{fits}"]
    if where and together > fit:
        words.append(f"{together} fit on the whole cluster, but not in one {gang.topology} domain")
        facts["fit_anywhere_count"] = together
    if fit < size:
        words += _missing(state, rooms, size, size - fit, there, facts)
    closest = _closest(state, rooms, there)
    if closest is not None:
        words.append(f"closest: {closest.node.name} {short_text(closest, ask)}")
        facts["closest"] = closest.node.name
    shut = closed_hosts(state, ask)
    if shut:
        words.append(f"take no new work: {some(shut)}")
        facts["closed_count"] = len(shut)
    return Nearest("; ".join(words), facts, there)


def gang_words(it: Subject, size: int) -> str:
    return f"{size} x ({ask_text(it.ask)})" if size > 1 else ask_text(it.ask)


def _best_domain(rooms: FitVectors, word: str, domains: frozenset[str], hosts: Ints) -> tuple[str, Ints]:
    """Where most replicas fit, in words and as nodes; everywhere when the topology does not matter."""
    if word in (ANY, COMPACT) or not hosts.size:
        return "", hosts
    if word == SAME_NODE:
        one = int(hosts[rooms.room[hosts].argmax()])
        return f"on {rooms.space.order[one].node.name}", np.array([one])
    level = rooms.space.topology.level(word)
    there = np.bincount(level.ids[hosts], weights=rooms.room[hosts], minlength=level.count)
    having = np.bincount(level.ids[hosts], minlength=level.count) > 0
    if domains:
        having &= np.array([name in domains for name in level.names], bool)
    if not having.any():
        return f"in no {word} domain", hosts[:0]
    capacity = np.bincount(level.ids[hosts], weights=rooms.capacity[hosts], minlength=level.count)
    best = int(np.lexsort((capacity, np.where(having, there, -1)))[-1])
    name = level.names[best]
    text = f"in {word} {name}" if not name.startswith("node:") else f"on {name.removeprefix('node:')}"
    return text, hosts[level.ids[hosts] == best]


def _missing(
    state: State, rooms: FitVectors, size: int, replicas: int, there: Ints, facts: dict[str, object]
) -> Iterator[str]:
    """What the rest of the gang asks for, and what is idle and of no use to it."""
    ask = rooms.ask
    facts["missing_replicas"] = replicas
    if size > 1:
        gpus = f" ({replicas * ask.held_gpu_millis / 1000:g} GPUs)" if ask.gpu_count else ""
        yield f"no room for {replicas}{gpus}"
    if not ask.gpu_count:
        return
    facts["missing_gpu_millis"] = replicas * ask.held_gpu_millis
    full = there[rooms.room[there] == 0]
    idle = int(np.maximum(finder_of(state.space).mirror.gpu_millis[full], 0).sum())
    facts["idle_gpu_millis"] = idle
    if idle:
        yield f"{idle / 1000:g} {'GPU is' if idle == 1000 else 'GPUs are'} free, but too few on each node"


def _closest(state: State, rooms: FitVectors, there: Ints) -> NodeSpace | None:
    """The node without room that lacks least: of those with most free GPUs (else cpu) the first."""
    full = there[rooms.room[there] == 0]
    if not full.size:
        return None
    mirror = finder_of(state.space).mirror
    ask = rooms.ask
    free = mirror.whole[full] if ask.gpu_count else np.minimum(mirror.cpu[full], ask.cpu_millis)
    return state.space.order[int(full[free.argmax()])]


def short_text(one: NodeSpace, ask: Resources) -> str:
    """`has 6 GPUs free, 8 needed`: what one replica lacks on this node now; and what others than ours use."""
    others = one.node.others
    used = [f"{others.gpu_count} GPUs"] if ask.gpu_count and others.gpu_count else []
    used += [f"{others.cpu_millis / 1000:g} cpus"] if ask.cpu_millis and others.cpu_millis else []
    return _short_text(one, ask) + (f" (others use {', '.join(used)})" if used else "")


def _short_text(one: NodeSpace, ask: Resources) -> str:
    return (
        "; ".join(
            f"has {there:g} {unit if there == 1 else many} free, {wanted:g} needed"
            for there, wanted, unit, many in _shortages(one, ask)
        )
        or "has no room"
    )


def _shortages(one: NodeSpace, ask: Resources) -> Iterator[tuple[float, float, str, str]]:
    """What is there, what is wanted, and the unit: of one, of several."""
    if one.slots < 1:
        yield 0, 1, "slot", "slots"
    if ask.gpu_count and ask.gpu_millis == 1_000 and one.whole_count < ask.gpu_count:
        yield one.whole_count, ask.gpu_count, "GPU", "GPUs"
    elif ask.gpu_count and max(one.gpu_millis, default=0) < ask.gpu_millis:
        yield max(0, *one.gpu_millis) / 1000, ask.gpu_millis / 1000, "GPU", "of one GPU"
    if ask.mig_count and one.free_slices_count(ask.mig_profile) < ask.mig_count:
        yield one.free_slices_count(ask.mig_profile), ask.mig_count, ask.mig_profile, ask.mig_profile
    if one.cpu_millis < ask.cpu_millis:
        yield max(0, one.cpu_millis) / 1000, ask.cpu_millis / 1000, "cpu", "cpus"
    if one.memory_bytes < ask.held_memory_bytes:
        yield max(0, one.memory_bytes) // 2**20, ask.held_memory_bytes // 2**20, "MiB", "MiB"
    if one.disk_bytes < ask.disk_bytes:
        yield max(0, one.disk_bytes) // 2**20, ask.disk_bytes // 2**20, "MiB of disk", "MiB of disk"


# ----------------------------------------------------------------------------------------------------------- holders


def holders_on(state: State, nodes: Ints, sight: Visibility, now_ms: int) -> tuple[HolderPage, ...]:
    """Who holds room on these nodes (by index), the first to end first; some of them."""
    wanted = {state.space.order[index].node.name for index in nodes.tolist()}  # only asked
    looked = islice(state.reserved(), HOLDERS_LOOKED_COUNT)
    there = [attempt for attempt, running, _ in looked if any(place.node in wanted for place in running.places)]
    return holder_pages(state, there, sight, now_ms)


def is_kept(state: State, reservation: Reservation, now_ms: int) -> bool:
    """Will it have its room at its start, as far as is known? Whoever comes before its gang need not keep off, and then
    it is in the books until its start has passed."""
    counts = Counter(place.node for place in reservation.places)
    with state.space.trial() as trial:
        for attempt, running, live in islice(state.reserved(), HOLDERS_LOOKED_COUNT):
            if any(place.node in counts for place in running.places) and (
                attempt in reservation.counts_on or end_at_ms(state, attempt, now_ms) <= reservation.start_at_ms
            ):
                trial.give(running.places, state.ask_of(attempt, live))
        return has_room(state.space, reservation.ask, counts) or len(state.holders) > HOLDERS_LOOKED_COUNT


def holders_for(state: State, reservation: Reservation, sight: Visibility, now_ms: int) -> tuple[HolderPage, ...]:
    """Whose end a reservation waits for."""
    return holder_pages(state, [who for who in reservation.counts_on if state.is_live(who)], sight, now_ms)


def holder_pages(state: State, attempts: list[AttemptId], sight: Visibility, now_ms: int) -> tuple[HolderPage, ...]:
    """The first to end first; what the reader may not see as one at the end."""
    ends = sorted((end_at_ms(state, who, now_ms), order, who) for order, who in enumerate(attempts))
    own = [(at_ms, who) for at_ms, _, who in ends if sight.project(state.workflows[who.workflow].row.project)]
    pages = [_holder(state, who, at_ms) for at_ms, who in own[:HOLDERS_SHOWN_COUNT]]
    left = [who for _, who in own[HOLDERS_SHOWN_COUNT:]] if sight.is_full else []
    hidden = [who for _, _, who in ends if not sight.project(state.workflows[who.workflow].row.project)] or left
    if hidden:
        pages.append(HolderPage(gang_count=len(hidden)))
    return tuple(pages)


def _holder(state: State, who: AttemptId, at_ms: int) -> HolderPage:
    found = state.current(who)
    assert found is not None
    live, _, item, running = found
    ask, places = live.dag.tasks[who.task].resources, running.places
    return HolderPage(
        workflow=live.row.handle,
        project=live.row.project,
        task=who.task,
        item=who.item if live.dag.tasks[who.task].is_fanout else -1,
        replica_count=len(places),
        gpu_millis=ask.held_gpu_millis * len(places),
        nodes=_nodes(running),
        since_at_ms=running.admitted_at_ms,
        ends_at_ms=at_ms if at_ms < FOREVER_MS else 0,
        basis="stopping" if item.state == "stopping" else basis_of(state, who),
    )


def _nodes(running: Attempt) -> tuple[str, ...]:
    return tuple(dict.fromkeys(place.node for place in running.places))


def basis_of(state: State, who: AttemptId) -> Literal["", "declared", "learnt"]:
    """Where the forecast of its end comes from: declared, learnt, or "" when there is none."""
    live = state.workflows[who.workflow]
    return state.forecast.basis(live.series, live.dag.tasks[who.task])
