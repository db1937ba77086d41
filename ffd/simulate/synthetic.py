"""Synthetic workloads: what is drawn, from which distributions, with which seed. The same file gives the same jobs.

    seed: 42
    for: 24h                                        # submits come in this time
    arrivals: {process: poisson, per_hour: 120}     # or uniform: evenly spaced
    tenants:                                        # `share`: part of the submits
      research/llm: {share: 3, weight: 2, quota: {gpus: 256}}
      research/vision: {share: 1, quota: {gpus.nominal: 64, gpus.borrow: any}}
      research: {share: 0, quota: {gpus: 384}}      # a level above, that submits nothing
    jobs:                                           # each a task as in documents, without `run`
      - {share: 6, duration: {lognormal: {median: 20m, sigma: 1.2}}, task: {resources: {gpus: 1}}}
      - {share: 1, duration: 4h, priority: 700, task: {resources: {gpus: "H100:8"}, gang: 4, checkpoint: true}}
      - name: tune                                  # or several, each with its own duration
        tasks:
          prepare: {duration: 5m, task: {resources: {cpus: 8}}}
          train: {duration: {exponential: {mean: 2h}}, task: {needs: [prepare], resources: {gpus: 8}}}
    failures: {rate: 0.02}                          # of attempts, after a part of their duration

A duration is fixed (`4h`), or `exponential: {mean}`, `lognormal: {median, sigma}`, `choices: [...]`. Each item of a
fan-out in `tasks` has one of its own. Called by `scenario`, and by the live cluster of `ffd demo`.
"""

from __future__ import annotations

import math
import random
from array import array
from bisect import bisect_right
from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import Annotated, Any, Literal

import msgspec
from msgspec import UNSET, Meta, UnsetType

from ffd.core.commands import SetQuota, SetTenant
from ffd.core.document import Path, compile_document
from ffd.core.document.diagnostics import Faults, Locate
from ffd.core.document.raw import Duration, Raw
from ffd.core.document.scalars import InvalidScalar, duration_ms
from ffd.core.handlers.tenants import quotas_after
from ffd.core.quota.parsing import quota_changes
from ffd.core.resources import amount_of
from ffd.core.spec import Spec
from ffd.core.workflow.fanout import item_count
from ffd.errors import Refusal
from ffd.simulate.files import read_mapping
from ffd.simulate.trace import DEFAULT_PROJECT, NAME, ROWS_COUNT
from ffd.simulate.workload import LONGEST_MS, Failures, Lengths, Workload, declare
from ffd.source import Parsed

Part = Annotated[float, Meta(ge=0, le=1e9)]
Draw = Callable[[random.Random], int]
_encode = msgspec.msgpack.Encoder().encode


class RawArrivals(Raw, frozen=True, gc=False):
    per_hour: Annotated[float, Meta(ge=0.001, le=1e8)]
    process: Literal["poisson", "uniform"] | UnsetType = UNSET


class RawTenant(Raw, frozen=True, gc=False):
    share: Part | UnsetType = UNSET
    weight: Annotated[float, Meta(ge=0.001, le=1e6)] | UnsetType = UNSET
    quota: dict[str, int | float | str] | UnsetType = UNSET


class RawExponential(Raw, frozen=True, gc=False):
    mean: Duration


class RawLognormal(Raw, frozen=True, gc=False):
    median: Duration
    sigma: Annotated[float, Meta(ge=0, le=5)]


class RawDurations(Raw, frozen=True, gc=False):
    """Exactly one of them."""

    exponential: RawExponential | UnsetType = UNSET
    lognormal: RawLognormal | UnsetType = UNSET
    choices: list[Duration] | UnsetType = UNSET


class RawTimed(Raw, frozen=True, gc=False):
    duration: Duration | RawDurations
    task: dict[str, Any] | UnsetType = UNSET


class RawJob(Raw, frozen=True, gc=False):
    """One task with its `duration`, or `tasks`."""

    duration: Duration | RawDurations | UnsetType = UNSET
    task: dict[str, Any] | UnsetType = UNSET
    tasks: dict[str, RawTimed] | UnsetType = UNSET
    share: Part | UnsetType = UNSET
    name: str | UnsetType = UNSET
    priority: Annotated[int, Meta(ge=0, le=1000)] | UnsetType = UNSET


class RawFailures(Raw, frozen=True, gc=False):
    rate: Annotated[float, Meta(ge=0, le=1)]


class RawSynthetic(Raw, frozen=True, gc=False, rename={"for_": "for"}):
    for_: Duration
    arrivals: RawArrivals
    jobs: list[RawJob]
    seed: int | UnsetType = UNSET
    tenants: dict[str, RawTenant] | UnsetType = UNSET
    failures: RawFailures | UnsetType = UNSET


def read_synthetic(
    path: str, *, knows: bool = False, change: Callable[[RawSynthetic], RawSynthetic] = lambda raw: raw
) -> Workload:
    """The workload that a file describes; `knows` as in `trace.read_csv`; `change` may ask for another seed, or
    for more of the same. Raises InputFaults."""

    def finish(raw: RawSynthetic, faults: Faults, parsed: Parsed) -> Workload:
        return _Maker(change(raw), faults, parsed.locate).make(knows)

    found: Workload = read_mapping(path, RawSynthetic, finish)
    return found


def _lasting(spec: Spec, length: int | Lengths) -> Spec:
    return declare(spec, lambda task: length if isinstance(length, int) else length.longest_ms(task.name))


class _Maker:
    def __init__(self, raw: RawSynthetic, faults: Faults, locate: Locate) -> None:
        self._raw, self._faults, self._locate = raw, faults, locate
        self._seed = 0 if raw.seed is UNSET else raw.seed
        rate = 0.0 if raw.failures is UNSET else raw.failures.rate
        self.workload = Workload(Failures(rate, self._seed))

    def make(self, knows: bool) -> Workload:
        """Jobs are drawn one after the other: gap, tenant, kind of job, length."""
        raw, faults = self._raw, self._faults
        for_ms = self._ms(("for",), raw.for_)
        if raw.arrivals.per_hour * for_ms / 3_600_000 > ROWS_COUNT:
            faults.add(("arrivals", "per_hour"), f"more than {ROWS_COUNT} jobs in all (limit ROWS_COUNT)", code="limit")
        tenants = list(raw.tenants) if raw.tenants is not UNSET and raw.tenants else [DEFAULT_PROJECT]
        parts = [] if raw.tenants is UNSET else [one.share for one in raw.tenants.values()]
        whose = _Choice([1.0 if part is UNSET else part for part in parts] or [1.0], ("tenants",), faults)
        what = _Choice([1.0 if job.share is UNSET else job.share for job in raw.jobs], ("jobs",), faults)
        specs = [self._spec(job, k) for k, job in enumerate(raw.jobs)]
        draws = [self._lengths(job, k, spec) for k, (job, spec) in enumerate(zip(raw.jobs, specs, strict=True))]
        self._tenants()
        if len(faults):
            return self.workload
        chance, at_ms = random.Random(self._seed), 0.0
        shapes: dict[tuple[int, int, bytes], int] = {}
        while True:
            at_ms += self._gap_ms(chance)
            if at_ms >= for_ms:
                return self.workload
            who, which = whose.draw(chance), what.draw(chance)
            length = draws[which](chance)
            key = (who, which, _encode(length) if knows else b"")
            if key not in shapes:
                spec = specs[which]
                assert spec is not None
                known = _lasting(spec, length) if knows else spec
                priority = raw.jobs[which].priority
                shapes[key] = self.workload.shape(known, tenants[who], None if priority is UNSET else priority)
            self.workload.add(round(at_ms), shapes[key], length)

    def _tenants(self) -> None:
        """What is decided of tenants, as commands that come before all submits."""
        for path, tenant in {} if self._raw.tenants is UNSET else self._raw.tenants.items():
            if tenant.weight is not UNSET:
                weight = SetTenant(tenant=path, weight_millis=round(tenant.weight * 1_000), by="simulate")
                self.workload.setup.append(weight)
            quota = {} if tenant.quota is UNSET else tenant.quota
            for word, amount in quota.items():
                self._quota(("tenants", path, "quota", word), path, {word: amount})
            if quota and not len(self._faults):
                self.workload.setup += self._quota(("tenants", path, "quota"), path, quota)

    def _quota(self, place: Path, tenant: str, quota: dict[str, Any]) -> list[SetQuota]:
        try:
            changes = quota_changes(quota.items(), lambda resource, field, value: amount_of(resource, value))
            command = SetQuota(tenant=tenant, changes=changes, by="simulate")
            if len(place) == 3:  # all of it
                quotas_after({}, command)
        except Refusal as refusal:
            self._faults.add(place, refusal.message, hint=refusal.hint)
            return []
        return [command]

    def _gap_ms(self, chance: random.Random) -> float:
        mean_ms = 3_600_000 / self._raw.arrivals.per_hour
        if self._raw.arrivals.process == "uniform":
            return mean_ms
        return -math.log(1.0 - chance.random()) * mean_ms

    def _spec(self, job: RawJob, index: int) -> Spec | None:
        """The document of this kind of job; None when it has faults."""
        parts: dict[str, tuple[Path, dict[str, Any]]] = {}  # by name of the task: where it stands, what it says
        if job.tasks is UNSET:
            parts[NAME] = (("jobs", index, "task"), {} if job.task is UNSET else job.task)
        else:
            for name, timed in job.tasks.items():
                parts[name] = (("jobs", index, "tasks", name, "task"), {} if timed.task is UNSET else timed.task)
        tasks = {
            name: task if {"run", "command", "call"} & task.keys() else {"run": "true", **task}
            for name, (_, task) in parts.items()
        }
        name = f"job-{index + 1}" if job.name is UNSET else job.name
        compiled = compile_document({"name": name, "tasks": tasks})
        for fault in compiled.faults:
            head, _, rest = fault.path.removeprefix("tasks.").partition(".")
            place, task = parts.get(
                head, (("jobs", index, *([fault.path] if fault.path in ("name", "tasks") else [])), {})
            )
            self._faults.add((*place, *_steps(rest, task)), fault.message, hint=fault.hint, code=fault.code)
        return compiled.spec

    def _lengths(self, job: RawJob, index: int, spec: Spec | None) -> Callable[[random.Random], int | Lengths]:
        """Draws how long the tasks of one job take."""
        place: Path = ("jobs", index)
        if job.tasks is UNSET:
            if job.duration is not UNSET:
                return self._draw((*place, "duration"), job.duration)
            self._faults.add(place, "`duration` is needed, or `tasks` with theirs")
        elif job.duration is not UNSET or job.task is not UNSET:
            self._faults.add((*place, "tasks"), "either `tasks`, or `duration` and `task`")
        slots: dict[str, tuple[int, int]] = {}
        draws: list[Draw] = []
        for name, timed in {} if job.tasks is UNSET else job.tasks.items():
            task = next((task for task in spec.tasks if task.name == name), None) if spec else None
            count = item_count(task, task.foreach if isinstance(task.foreach, tuple) else None) if task else 1
            slots[name] = (len(draws), max(1, count))
            draws += [self._draw((*place, "tasks", name, "duration"), timed.duration)] * max(1, count)
        return lambda chance: Lengths(slots, array("q", [draw(chance) for draw in draws]))

    def _ms(self, path: Path, text: str) -> int:
        try:
            return duration_ms(text)
        except InvalidScalar as wrong:
            self._faults.add(path, wrong.message, hint=wrong.hint)
            return 0

    def _draw(self, path: Path, raw: str | RawDurations) -> Draw:
        if isinstance(raw, str):
            fixed_ms = self._ms(path, raw)
            return lambda chance: fixed_ms
        given = [name for name in raw.__struct_fields__ if getattr(raw, name) is not UNSET]
        if len(given) != 1:
            self._faults.add(path, "expected one of exponential, lognormal and choices")
        if raw.exponential is not UNSET:
            mean_ms = self._ms((*path, "exponential", "mean"), raw.exponential.mean)
            return lambda chance: round(min(-math.log(1.0 - chance.random()) * mean_ms, LONGEST_MS))
        if raw.lognormal is not UNSET:
            median_ms, sigma = self._ms((*path, "lognormal", "median"), raw.lognormal.median), raw.lognormal.sigma
            return lambda chance: round(min(median_ms * math.exp(sigma * chance.gauss(0.0, 1.0)), LONGEST_MS))
        choices = [] if raw.choices is UNSET else raw.choices
        lengths_ms = [self._ms((*path, "choices", k), text) for k, text in enumerate(choices)]
        if given == ["choices"] and not lengths_ms:
            self._faults.add((*path, "choices"), "the list is empty")
        return lambda chance: lengths_ms[int(chance.random() * len(lengths_ms))]


class _Choice:
    """Draws an index by parts."""

    def __init__(self, parts: list[float], path: Path, faults: Faults) -> None:
        self._ends = list(accumulate(parts))
        if not parts or self._ends[-1] <= 0:
            faults.add(path, "nothing to draw from: all shares are 0" if parts else "the list is empty")

    def draw(self, chance: random.Random) -> int:
        return min(bisect_right(self._ends, chance.random() * self._ends[-1]), len(self._ends) - 1)


def _steps(shown: str, value: Any) -> Path:
    """The path that a fault shows as `resources.gpus` or `needs[0]`, as far as it leads in `value`."""
    steps: list[str | int] = []
    for word in shown.replace("[", ".").replace("]", "").split("."):
        step: str | int = int(word) if isinstance(value, list) and word.isdecimal() else word
        steps.append(step)
        value = value.get(step) if isinstance(value, Mapping) else None
    return tuple(steps) if shown else ()
