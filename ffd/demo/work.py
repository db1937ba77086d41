"""What the teams submit, when, and how their tasks behave: `workload.yaml`, `speed` times as fast, for ever.

Instants and durations that leave here are real milliseconds. Chance is a hash of the seed and of a name: the same
attempt does the same in each run. Called by `past` and `serve`.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
from msgspec.structs import replace

from ffd.core.commands import AnyCommand, SetQuota, Submit
from ffd.core.effects import Launch
from ffd.plugins.simulated_task import NOOP, Behaviour
from ffd.simulate.synthetic import RawSynthetic, read_synthetic
from ffd.simulate.workload import Lengths, Workload

FILE = Path(__file__).with_name("workload.yaml")
FILE_NODES_COUNT = 1_000  # what the file is made for; fewer nodes get less work
HOUR_MS = 3_600_000
SEEDS_COUNT = 1_000_000  # pieces that are drawn between those of two seeds
GANG_PART = 4  # no gang asks for more than one in so many of all nodes
UNTOLD_MS = 600_000  # how long a task takes that somebody submits by hand, unless its VIRTUAL_DURATION says so
SICK_PART = 0.003  # of all nodes: what runs there fails soon
SICK_MS = 120_000
PEOPLE = ("ana", "chen", "dmitri", "fatima", "george", "ines", "kofi", "lena", "mateo", "priya", "sam", "yuki")


class Fault(NamedTuple):
    """A way to fail: what the runtime says of it, and the last lines of the log."""

    kind: str
    message: str
    tail: str


FAULTS = (
    Fault("", "", "FileNotFoundError: /data/shards/part-00412.parquet\n"),
    Fault("", "", "ConnectionError: the feature store did not answer within 30 s\n"),
)
GPU_FAULTS = (
    Fault("oom", "", "torch.OutOfMemoryError: CUDA out of memory. Tried to allocate 2.50 GiB.\n"),
    Fault("", "", "RuntimeError: loss is nan at step 1840\n"),
    *FAULTS,
)
SICK = Fault("gpu-error", "XID 79: a GPU has fallen off the bus", "CUDA error: device is lost\n")


class Drawn(NamedTuple):
    """One submit. `tag` says how long its tasks take, as a `Workload` has it."""

    at_ms: int
    command: Submit
    tag: Any


class Work:
    """`tags` of workflows that may still start something, by id."""

    def __init__(self, speed: float, seed: int, nodes_count: int) -> None:
        self.speed = speed
        self.tags: dict[int, Any] = {}
        self._seed = seed
        self._nodes_count = nodes_count
        self._workload = Workload()
        self._names: dict[tuple[str, str], Submit] = {}

    def setup(self) -> list[AnyCommand]:
        """Weights and quotas of the tenants. What one does not use others may borrow."""
        return [self._quota(one) if isinstance(one, SetQuota) else one for one in self._workload.setup]

    def _quota(self, command: SetQuota) -> SetQuota:
        changes: dict[str, dict[str, int | None] | None] = {
            resource: {"nominal": self._scaled((fields or {}).get("nominal") or 0), "borrow_max": None}
            for resource, fields in command.changes.items()
        }
        return replace(command, changes=changes)

    def _scaled(self, amount: int) -> int:
        return amount * self._nodes_count // FILE_NODES_COUNT

    def submits(self, number: int, hours: int) -> Iterator[Drawn]:
        """In their order: those of piece `number` of the time before and after instant 0, `hours` long. They are drawn
        at once, so that a short piece holds nobody up."""

        def change(raw: RawSynthetic) -> RawSynthetic:
            per_hour = raw.arrivals.per_hour * self._nodes_count / FILE_NODES_COUNT
            seed = self._seed * SEEDS_COUNT + number
            return replace(raw, for_=f"{hours}h", seed=seed, arrivals=replace(raw.arrivals, per_hour=per_hour))

        self._workload = read_synthetic(str(FILE), change=change)
        return self._drawn(self._workload, number * hours * HOUR_MS)

    def _drawn(self, workload: Workload, begin_ms: int) -> Iterator[Drawn]:
        for index, (at_ms, command, tag) in enumerate(workload.feed(begin_ms)):
            assert isinstance(command, Submit)
            if max(task.gang.replicas for task in command.spec.tasks) * GANG_PART <= self._nodes_count:
                by = PEOPLE[(index * 7 + len(command.project)) % len(PEOPLE)]
                yield Drawn(round(at_ms / self.speed), replace(self._named(command), by=by), tag)

    def _named(self, command: Submit) -> Submit:
        """Called after its team too: one name in two projects would be one handle for two workflows."""
        key = command.spec_digest, command.project
        found = self._names.get(key)
        if found is None:
            spec = replace(command.spec, name=f"{command.project.rpartition('/')[2]}-{command.spec.name}")
            digest = hashlib.sha256(msgspec.msgpack.encode(spec)).hexdigest()
            found = self._names[key] = replace(command, spec=spec, spec_digest=digest)
        return found

    def least_ms(self, drawn: Drawn) -> int:
        """How long its workflow takes when nothing of it waits, one task after the other."""
        tag = drawn.tag
        total = tag if isinstance(tag, int) else sum(tag.longest_ms(task) or 0 for task in tag.slots)
        return round(total / self.speed)

    # ------------------------------------------------------------------------------------------------- what tasks do

    def behave(self, order: Launch, rank: int) -> Behaviour:
        """Of one replica, as a virtual cluster asks."""
        found = self.behave_as(order, self.tags.get(order.attempt.workflow))
        if rank and found.exit_code:  # rank 0 fails; the others would have gone on
            return replace(NOOP, duration_ms=2 * found.duration_ms)
        return found

    def behave_as(self, order: Launch, tag: int | Lengths | None) -> Behaviour:
        """Of a whole gang, as a simulated world asks."""
        if tag is None:
            found = self._workload.behave(order, None)
            return Behaviour(UNTOLD_MS / self.speed) if found is NOOP else found
        found = self._workload.behave(order, tag)
        if self._chance(order.places[0].node) < SICK_PART:
            found, fault = replace(found, duration_ms=min(SICK_MS, found.duration_ms), exit_code=1), SICK
        elif found.exit_code:
            faults = GPU_FAULTS if order.resources.gpu_count else FAULTS
            fault = faults[int(self._chance(order.attempt.label()) * len(faults))]
        else:
            return Behaviour(found.duration_ms / self.speed)
        return replace(found, duration_ms=found.duration_ms / self.speed, **fault._asdict())

    def _chance(self, name: str) -> float:
        """From 0 to 1, always the same for this name."""
        digest = hashlib.blake2b(f"{self._seed}/{name}".encode(), digest_size=4).digest()
        return int.from_bytes(digest) / (1 << 32)
