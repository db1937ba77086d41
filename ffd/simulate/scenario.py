"""One simulation put together: cluster, workload, policy -> a World that is ready to run, with its Recorder.

    run = start(Scenario(nodes=read_nodes("80x8:H100"), workload=read_workload("trace.csv.gz", node_gpus=8)))
    while run.world.run(run.until_ms, steps_count=2_000): ...
    result = result_of(run.recorder, notes=run.remarks())

Called by `ffd simulate` and by tests. Never here: the clock of the terminal, output.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from datetime import UTC, datetime
from itertools import islice
from typing import Any

import msgspec

from ffd.core.commands import AnyCommand
from ffd.core.effects import Launch
from ffd.core.explain.checks import examine
from ffd.core.limits import Limits
from ffd.core.model import Node
from ffd.core.policy import Policy
from ffd.core.reports import AnyReport, InventoryReported
from ffd.core.scheduler.pending_item import Visibility, label, subject_of
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.plugins.simulated_task import Behaviour
from ffd.settings import Scheduling, build
from ffd.simulate.engine import UNBOUNDED, World
from ffd.simulate.estimate import ASSUMED_MS, Estimates
from ffd.simulate.files import beginning, text_lines
from ffd.simulate.jsonl import read_jsonl
from ffd.simulate.live import Change, Snapshot, changes_of, loaded
from ffd.simulate.record import Recorder
from ffd.simulate.synthetic import read_synthetic
from ffd.simulate.trace import FORMS, Cluster, read_table
from ffd.simulate.trace.reader import KNOWN
from ffd.simulate.trace.table import header_in
from ffd.simulate.workload import LONGEST_MS, Workload

FORMATS = {
    "csv": (".csv", ".tsv"),
    "jsonl": (".jsonl", ".ndjson"),
    "swf": (".swf",),
    "yaml": (".yaml", ".yml", ".json"),
}
SWF_LINE = re.compile(r"\s*(?:-?[0-9.]+\s+){17}-?[0-9.]+\s*", re.ASCII)
STUCK_COUNT = 3  # gangs that can never start, of which the reason is told


class Scenario(msgspec.Struct, kw_only=True):
    """What is simulated. It begins with an empty cluster of `nodes`, or with a `snapshot` (then its nodes count), and
    what is changed in that. `workload`: its instants count from the start. `for_ms`: how long to go on, if not to the
    end of the last gang. `assumed_ms`: how long tasks take of which nothing is known."""

    policy: Policy = Policy()
    limits: Limits = UNBOUNDED
    nodes: tuple[Node, ...] = ()
    workload: Workload = msgspec.field(default_factory=Workload)
    snapshot: Snapshot | None = None
    change: Change = Change()
    for_ms: int | None = None
    assumed_ms: int = ASSUMED_MS
    check_every_count: int = 0

    @property
    def begin_ms(self) -> int:
        """The instant of the workload at which the simulation begins."""
        return self.workload.begin_ms(comes_on_top=self.snapshot is not None)


class Run(msgspec.Struct):
    """A scenario under way. `until_ms`: for `World.run`."""

    scenario: Scenario
    world: World
    recorder: Recorder
    estimates: Estimates
    until_ms: int | None

    def remarks(self) -> list[str]:
        """What the reader of the result must know: assumptions, refusals, and what waits for ever."""
        world, total = self.world, self.recorder.total
        found = [*self._begin(), *self.scenario.workload.notes, *self.estimates.notes()]
        if world.refused_count:
            found.append(f"{world.refused_count} of the inputs were refused, first: {world.refusals[0][1].message}")
        count = total.waiting.level
        if count and not self.recorder.running_count and self.until_ms is None:
            found.append(f"{count} gang{'' if count == 1 else 's'} can never start")
            found += _why_never(world.state)
        return found

    def _begin(self) -> list[str]:
        """Where the time of the workload begins, if not at 0."""
        begin_ms = self.scenario.begin_ms
        if not begin_ms:
            return []
        when = f"{begin_ms / 1_000:,.0f} s"
        if begin_ms > LONGEST_MS:
            when = f"{datetime.fromtimestamp(begin_ms // 1_000, UTC):%Y-%m-%d %H:%M}"
        return [f"time is counted from the first submit of the trace, {when}"]


def start(scenario: Scenario) -> Run:
    """A world at its start. Refusal: a change names what is not there."""
    snapshot, workload = scenario.snapshot, scenario.workload
    first: list[AnyCommand | AnyReport] = []
    if snapshot is None:
        state, begin_ms, nodes = State(scenario.limits, scenario.policy), 0, scenario.nodes
    else:
        state, recovered = loaded(snapshot, scenario.limits, scenario.policy)
        begin_ms, nodes = snapshot.at_ms, state.nodes
        first.append(recovered)
    estimates = Estimates(state, scenario.assumed_ms)

    def behave(order: Launch, tag: Any) -> Behaviour:
        return estimates.behave(order, world.now_ms) if tag is None else workload.behave(order, tag)

    world = World(state, behave, now_ms=begin_ms, check_every_count=scenario.check_every_count)
    recorder = Recorder(world)
    nodes, changes = changes_of(state, nodes, scenario.change)
    if nodes != state.nodes:
        first.append(InventoryReported(nodes))
    world.send(*first, *workload.setup, *changes)
    world.feed(workload.feed(begin_ms, scenario.begin_ms))
    return Run(scenario, world, recorder, estimates, None if scenario.for_ms is None else begin_ms + scenario.for_ms)


def _why_never(state: State) -> list[str]:
    """What the first few that wait are told by `ffd why`."""
    waiting = (
        (live, name, number)
        for live in state.workflows.values()
        for name, task in live.tasks.items()
        for number, item in enumerate(task.items)
        if item.state == "ready" and live.holds_place(name, number)
    )
    found = []
    for live, name, number in islice(waiting, STUCK_COUNT):
        sight = Visibility(state, None, live.row.project)
        seen = examine(state, subject_of(state, live, name, number), sight, state.now_ms)
        check = seen.check(seen.reason)
        if check is not None:
            found.append(f"{label(live, name, number)}: {check.detail}")
    return found


def read_workload(
    path: str, *, form: str = "", node_gpus: int = 8, knows: bool = False, nodes: tuple[Node, ...] = ()
) -> Workload:
    """A trace or a synthetic workload: what its first lines say that it is, unless `form` does. `nodes` of the
    simulated cluster, or `node_gpus` of the largest of them."""
    chosen = form or form_of_file(path)
    if chosen == "yaml":
        return read_synthetic(path, knows=knows)
    if chosen == "jsonl":
        return read_jsonl(text_lines(path), path, knows=knows)
    # `csv` is any table: which, its header says
    table = None if chosen == "csv" else FORMS[chosen]
    return read_table(text_lines(path), path, cluster=Cluster(nodes, node_gpus), form=table, knows=knows)


def form_of_file(path: str) -> str:
    """What a file is: by its first lines, and where these say nothing by its name. Refusal: neither tells."""
    lines = [line for line in beginning(path) if line.strip()]
    start = lines[0].lstrip() if lines else ""
    plain = path.lower().removesuffix(".gz")
    named = next((form for form, endings in FORMATS.items() if plain.endswith(endings)), "")
    if start.startswith("["):
        return "jsonl"
    if start.startswith("{"):
        return named if named in ("jsonl", "yaml") else "jsonl" if '"tasks"' in start else "yaml"
    if named != "yaml" and header_in(lines, KNOWN):
        return "csv"
    if start.startswith("JobID "):
        return "sacct"  # without --parsable2: its reader says what to type
    if named != "yaml" and (SWF_LINE.fullmatch(start) or (start.startswith(";") and not named)):
        return "swf"
    if not named:
        raise Refusal(
            f"{path}: what is it? It does not begin like any trace that is known",
            field=path,
            hint=f"say what: --format {', '.join(dict.fromkeys([*FORMATS, *FORMS]))}",
        )
    return named


def limits_of(limits: Limits) -> Limits:
    """The limits of a simulated daemon: its own, but it holds whatever the workload asks for."""
    given = {name: getattr(limits, name) for name in Limits.__struct_fields__}
    bounds = {name: getattr(UNBOUNDED, name) for name in given if getattr(UNBOUNDED, name) == 1 << 60}
    return Limits(**{**given, **bounds})


def policy_of(scheduling: Scheduling, preset: Mapping[str, Any], pairs: Iterable[str]) -> Scheduling:
    """The policy of a configuration, with a named preset and `scheduling.KEY=VALUE` pairs over it. Raises Refusal."""
    given: dict[str, Any] = {**msgspec.structs.asdict(scheduling), **preset}
    for pair in pairs:
        name, equals, text = pair.partition("=")
        group, _, key = name.rpartition(".")
        if not equals or not key or group not in ("", "scheduling"):
            raise Refusal(f"--set {pair}: expected scheduling.KEY=VALUE", field="--set")
        try:
            given[key] = msgspec.json.decode(text)
        except msgspec.DecodeError:
            given[key] = text
    return build({"scheduling": given}, "--set").scheduling
