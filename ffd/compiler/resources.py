"""Compile a task's `resources`, `gang`, `retry` and `timeout` fields.

`ResourceReader` has a method for each field, which reports invalid values to `faults` and still returns a struct. Tasks
with equal settings share one struct instance to save memory.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Literal

import msgspec
from msgspec import UNSET

from ffd.compiler.diagnostics import Diagnostics, Path
from ffd.compiler.raw import RawGang, RawResources, RawRetry, RawTimeout, RawTopology
from ffd.core.expr import nearest
from ffd.core.spec import WHOLE_MILLIS, Gang, Resources, Retry, Timeouts
from ffd.core.spec_rules.limits import DocumentLimits
from ffd.core.spec_rules.scalars import GPU_TYPE, InvalidScalar, cpu_millis, duration_ms, gpu_request, size_bytes
from ffd.core.text import quote

CAUSES = ("error", "oom", "timeout", "node-lost", "preempted", "evicted", "gpu-error", "image-pull", "launch")
_DEFAULT_RETRY = Retry()


class ResourceReader:
    def __init__(self, faults: Diagnostics, limits: DocumentLimits) -> None:
        self.faults = faults
        self.limits = limits
        self._shared: dict[Any, Any] = {}

    def resources(self, raw: RawResources, path: Path) -> Resources:
        gpu_count, gpu_millis, model = 0, WHOLE_MILLIS, ""
        if raw.gpus is not UNSET:
            gpu_count, gpu_millis, model = self._read(gpu_request, raw.gpus, (*path, "gpus"), (0, WHOLE_MILLIS, ""))
        gpu_types: tuple[str, ...] = (model,) if model else ()
        if raw.gpu_type is not UNSET:
            if model:
                message = f"the GPU model is set in both `gpu_type` and `gpus: {raw.gpus}`: remove one of them"
                self.faults.add((*path, "gpu_type"), message, key=True)
            gpu_types = self._gpu_types(raw.gpu_type, (*path, "gpu_type"))
        mig_profile, mig_count = "", 0
        if raw.mig is not UNSET:
            mig_profile, mig_count = raw.mig.profile, 1 if raw.mig.count is UNSET else raw.mig.count
            if gpu_count:
                self.faults.add((*path, "mig"), "a task can request `gpus` or `mig`, but not both", key=True)
        elif not gpu_count and (gpu_types or raw.gpu_memory is not UNSET):
            field = "gpu_type" if gpu_types else "gpu_memory"
            self.faults.add((*path, field), f"`{field}` has no effect without `gpus`", key=True)
        return self._share(
            Resources(
                gpu_count=gpu_count,
                gpu_types=gpu_types,
                gpu_memory_bytes=self._size(raw.gpu_memory, (*path, "gpu_memory")),
                mig_profile=mig_profile,
                mig_count=mig_count,
                cpu_millis=0 if raw.cpus is UNSET else self._read(cpu_millis, raw.cpus, (*path, "cpus"), 0),
                memory_bytes=self._size(raw.memory, (*path, "memory")),
                shm_bytes=self._size(raw.shm, (*path, "shm")),
                disk_bytes=self._size(raw.disk, (*path, "disk")),
                rdma=raw.rdma is True,
                gpu_millis=gpu_millis,
                node_labels=self._node_labels(raw, (*path, "labels")),
                tolerate=() if raw.tolerate is UNSET else tuple(sorted(dict.fromkeys(raw.tolerate))),
                is_cpu_only=raw.gpus is not UNSET and not gpu_count and not mig_count,
            )
        )

    def warn_of_unusable_gpus(self, resources: Resources, gang: Gang, path: Path) -> None:
        """Warn about GPU requests that ffd can schedule but CUDA or NCCL cannot fully use."""
        if resources.mig_count > 1:
            message = f"the task requests {resources.mig_count} MIG slices, but a process can use only one"
            hint = "request one larger slice, or start one process for each entry in CUDA_VISIBLE_DEVICES"
            self.faults.add((*path, "resources", "mig"), message, hint=hint, warning=True)
        if gang.replicas > 1 and resources.gpu_millis < WHOLE_MILLIS:
            message = "replicas of this gang may be placed on the same GPU, which NCCL does not support"
            hint = "request whole GPUs, or use another communication backend such as gloo"
            self.faults.add((*path, "resources", "gpus"), message, hint=hint, warning=True)

    def _node_labels(self, raw: RawResources, path: Path) -> tuple[tuple[str, str], ...]:
        if raw.labels is UNSET:
            return ()
        return tuple(sorted((key, self.faults.text_of(value, (*path, key))) for key, value in raw.labels.items()))

    def gang(self, name: str, raw: int | RawGang, path: Path, known: Mapping[str, bool]) -> Gang:
        replicas = 1
        if isinstance(raw, int):
            replicas = raw
        elif isinstance(raw.replicas, int):
            replicas = raw.replicas
        if replicas > self.limits.replicas_count:
            limit = f"{self.limits.replicas_count} (limit replicas_count)"
            self.faults.add(path, f"the gang has {replicas} replicas, but the maximum is {limit}", code="limit")
        if isinstance(raw, int):
            return self._share(Gang(replicas=replicas, is_single=replicas == 1))
        launcher = "none" if raw.launcher is UNSET else raw.launcher
        default_success: Literal["all", "leader"] = "leader" if launcher in ("mpi", "ray") else "all"
        min_replicas = 0 if raw.min is UNSET else raw.min
        if min_replicas > replicas:
            message = f"`min` ({min_replicas}) cannot exceed `replicas` ({replicas})"
            self.faults.add((*path, "min"), message)
        level, required, with_ = self._topology(name, raw, path, known)
        return self._share(
            Gang(
                replicas=replicas,
                min_replicas=min_replicas,
                topology=level,
                topology_required=required,
                topology_with=with_,
                launcher=launcher,
                success=default_success if raw.success is UNSET else raw.success,
                wait_ms=self._duration(raw.wait, (*path, "wait"), 0),
                is_single=replicas == 1,
            )
        )

    def _topology(
        self, name: str, raw: RawGang, path: Path, known: Mapping[str, bool]
    ) -> tuple[str, bool, tuple[str, ...]]:
        """Return the topology's level, whether it is required, and its `with`. `known` has all task names."""
        if not isinstance(raw.topology, RawTopology):
            return ("any" if raw.topology is UNSET else raw.topology), True, ()
        topology = raw.topology
        with_ = () if topology.with_ is UNSET else tuple(topology.with_)
        for index, other in enumerate(with_):
            entry_path = (*path, "topology", "with", index)
            if other == name:
                self.faults.add(entry_path, f"task `{name}` cannot list itself in `topology.with`")
            elif other not in known:
                hint = partial(nearest, other, known)
                self.faults.add(entry_path, f"unknown task {quote(other)}", hint=hint, code="unknown_task")
        return ("any" if topology.level is UNSET else topology.level), topology.mode != "preferred", with_

    def retry(self, raw: int | RawRetry, path: Path) -> Retry:
        if isinstance(raw, int):
            count = raw
        elif raw.max is not UNSET:
            count = raw.max
        else:
            count = 1 if raw.window is UNSET else 0
        if count > self.limits.retries_count:
            limit = f"{self.limits.retries_count} (limit retries_count)"
            self.faults.add(path, f"the task allows {count} retries, but the maximum is {limit}", code="limit")
        if isinstance(raw, int):
            return self._share(Retry(max_count=count))
        backoff_ms = self._duration(raw.backoff, (*path, "backoff"), _DEFAULT_RETRY.backoff_ms)
        max_backoff_ms = self._duration(
            raw.max_backoff, (*path, "max_backoff"), max(_DEFAULT_RETRY.max_backoff_ms, backoff_ms)
        )
        if max_backoff_ms < backoff_ms:
            self.faults.add((*path, "max_backoff"), "`max_backoff` cannot be shorter than `backoff`")
        window_ms = self._duration(raw.window, (*path, "window"), -1)  # -1 if it is omitted or invalid
        if window_ms == 0:
            self.faults.add((*path, "window"), "`window` must be longer than zero", hint="for example, window: 6h")
        return self._share(
            Retry(
                max_count=count,
                backoff_ms=backoff_ms,
                factor=_DEFAULT_RETRY.factor if raw.factor is UNSET else raw.factor,
                max_backoff_ms=max_backoff_ms,
                jitter=_DEFAULT_RETRY.jitter if raw.jitter is UNSET else raw.jitter,
                causes=() if raw.causes is UNSET else self._causes(raw.causes, (*path, "causes")),
                window_ms=0 if raw.max == 0 else max(0, window_ms),
            )
        )

    def _causes(self, raw: list[str | int], path: Path) -> tuple[str, ...]:
        causes: list[str] = []
        for index, cause in enumerate(raw):
            text = str(cause)
            is_code = text.isascii() and text.isdigit() and 1 <= int(text) <= 255
            if text not in CAUSES and not is_code:
                message = f"expected {', '.join(CAUSES)} or an exit code from 1 to 255, got {quote(cause)}"
                self.faults.add((*path, index), message, hint=partial(nearest, text, CAUSES))
            else:
                causes.append(str(int(text)) if is_code else text)
        return tuple(dict.fromkeys(causes))

    def timeouts(self, raw: str | RawTimeout, path: Path) -> Timeouts:
        if isinstance(raw, str):
            return self._share(Timeouts(run_ms=self._duration(raw, path, 0)))
        return self._share(
            Timeouts(
                run_ms=self._duration(raw.run, (*path, "run"), 0),
                queue_ms=self._duration(raw.queue, (*path, "queue"), 0),
                start_ms=self._duration(raw.start, (*path, "start"), 0),
                idle_ms=self._duration(raw.idle, (*path, "idle"), 0),
                step_ms=self._duration(raw.step, (*path, "step"), 0),
            )
        )

    def _gpu_types(self, raw: str | list[str], path: Path) -> tuple[str, ...]:
        types = [raw] if isinstance(raw, str) else raw
        for index, name in enumerate(types):
            if not GPU_TYPE.fullmatch(name):
                entry_path = path if isinstance(raw, str) else (*path, index)
                self.faults.add(entry_path, f"expected a GPU model such as H100, got {quote(name)}")
        if not types:
            self.faults.add(path, "expected at least one GPU model, got an empty list")
        return tuple(types)

    def _size(self, raw: Any, path: Path) -> int:
        return 0 if raw is UNSET else self._read(size_bytes, raw, path, 0)

    def _duration(self, raw: Any, path: Path, default_ms: int) -> int:
        return default_ms if raw is UNSET else self._read(duration_ms, raw, path, default_ms)

    def _read[T](self, parse: Callable[[Any], T], raw: Any, path: Path, default: T) -> T:
        try:
            return parse(raw)
        except InvalidScalar as error:
            self.faults.add(path, error.message, hint=error.hint)
            return default

    def _share[S: msgspec.Struct](self, value: S) -> S:
        shared: S = self._shared.setdefault(value, value)
        return shared
