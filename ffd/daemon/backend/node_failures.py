"""Count the failures of each node in the event log, for `ffd nodes --failures`.

Node events belong to no workflow, so they remain when retention deletes the runs that they affected.
"""

from collections import Counter, defaultdict
from collections.abc import AsyncIterator

import anyio.lowlevel

from ffd.core.cluster.node_problems import RULES, identity
from ffd.core.events import NodeAwaited, NodeFailed, NodeProblemEnded, NodeQuarantined
from ffd.daemon.export.event_reader import EventReader
from ffd.daemon.loaded_term import LoadedTerm
from ffd.plugins.interfaces.optional import SupportsClusterEvents, supports
from ffd.plugins.ports import Store
from ffd.protocol.node_shapes import AwaitedNode, NodeFailures

READ_ENTRIES = 500


async def count_node_failures(term: LoadedTerm, store: Store, since_at_ms: int) -> list[NodeFailures]:
    """List the nodes that failed, were quarantined or had a problem since a time, with the most failures first."""
    start = await EventReader(store, term.names, term.commits.durable).position_before(since_at_ms)
    causes: defaultdict[str, Counter[str]] = defaultdict(Counter)
    quarantines = Counter[str]()
    last_at_ms: dict[str, int] = {}
    async for at_ms, failure in _read_events(store, start, NodeFailed):
        causes[failure.node][failure.kind] += 1
        last_at_ms[failure.node] = at_ms
    async for at_ms, quarantine in _read_events(store, start, NodeQuarantined):
        quarantines[quarantine.node] += 1
        last_at_ms[quarantine.node] = max(at_ms, last_at_ms.get(quarantine.node, 0))

    # A problem counts if it has ended in the period or still lasts, whenever it began.
    found = [(node.name, problem) for node in term.state.nodes for problem in node.problems]
    lasting = {(name, identity(problem), problem.since_at_ms) for name, problem in found}
    async for _, ended in _read_events(store, start, NodeProblemEnded):
        if (ended.node, identity(ended.problem), ended.problem.since_at_ms) not in lasting:  # It may just have ended.
            found.append((ended.node, ended.problem))
    problems: defaultdict[str, Counter[str]] = defaultdict(Counter)
    for name, problem in found:
        if RULES[problem.kind].is_failure:
            problems[name][problem.kind] += 1
            last_at_ms[name] = max(problem.since_at_ms, last_at_ms.get(name, 0))

    ranked = sorted(
        last_at_ms, key=lambda node: (-causes[node].total() - problems[node].total(), -quarantines[node], node)
    )
    return [
        NodeFailures(
            node=node,
            failures=dict(causes[node]),
            quarantine_count=quarantines[node],
            last_at_ms=last_at_ms[node],
            problems=dict(problems[node]),
        )
        for node in ranked
    ]


async def count_awaited_nodes(term: LoadedTerm, store: Store, since_at_ms: int) -> list[AwaitedNode]:
    """List the nodes that hung gangs waited for since a time, with the most hangs first."""
    start = await EventReader(store, term.names, term.commits.durable).position_before(since_at_ms)
    hangs: defaultdict[str, Counter[int]] = defaultdict(Counter)  # by node and workflow
    last_at_ms: dict[str, int] = {}
    async for at_ms, event in _read_events(store, start, NodeAwaited):
        hangs[event.node][event.evidence.workflow] += 1
        last_at_ms[event.node] = at_ms
    rows = [
        AwaitedNode(node=node, hang_count=by_run.total(), run_count=len(by_run), last_at_ms=last_at_ms[node])
        for node, by_run in hangs.items()
    ]
    return sorted(rows, key=lambda row: (-row.hang_count, row.node))


async def _read_events[E](store: Store, after: tuple[int, int], kind: type[E]) -> AsyncIterator[tuple[int, E]]:
    """Yield the cluster's events of one kind with their times. A store that cannot search them returns all events."""
    while True:
        if supports(store, SupportsClusterEvents):
            entries = await store.find_cluster_events(after, kind.__name__, READ_ENTRIES)
        else:
            entries = await store.read_story(after, 0, READ_ENTRIES)
        for entry in entries:
            for event in entry.events:
                if isinstance(event, kind):
                    yield entry.at_ms, event
            after = (entry.number, entry.index + len(entry.events) - 1)
        if len(entries) < READ_ENTRIES:
            return
        await anyio.lowlevel.checkpoint()
