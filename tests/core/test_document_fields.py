"""Each field that a document may have changes the field of the Spec that it is for, and no other.

A new field of `raw.py` needs a line here: (what is written, the fields of the Spec that it may change).
"""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from ffd.core.document import compile_document
from ffd.core.document.raw import RawCache, RawDocument, RawGang, RawResources, RawRetry, RawTask, RawTimeout
from ffd.core.spec import Spec, Task

Samples = dict[str, tuple[Any, set[str]]]

DOCUMENT: Samples = {
    "version": ("ffd/v1", set()),  # says which format this is
    "name": ("other", {"name"}),
    "description": ("text", {"description"}),
    "labels": ({"a": "b"}, {"labels"}),
    "priority": (7, {"priority"}),
    "project": ("research/llm", {"project"}),
    "params": ({"p": 1}, {"params"}),
    "defaults": ({"image": "x"}, {"tasks"}),
    "max_parallel": (3, {"max_parallel"}),
    "fail_fast": (False, {"fail_fast"}),
    "timeout": ("3s", {"timeout_ms"}),
    "ttl": ({"success": "1d", "failure": "2d"}, {"ttl_success_ms", "ttl_failure_ms"}),
    "finally": ({"z": {"run": "true"}}, {"finally_tasks"}),
    "on_exit": ({"z": {"run": "true"}}, {"finally_tasks"}),
    "storage": ({"claim": "data", "mount": "/data"}, {"tasks"}),
}
TASK: Samples = {
    "needs": (["other"], {"needs"}),
    "when": ("params.n == 1", {"when"}),
    "run": ("false", {"script"}),
    "command": (["ls"], {"kind", "argv", "script"}),
    "call": ("m:f", {"kind", "function", "script"}),
    "image": ("x", {"image"}),
    "env": ({"A": "b"}, {"env"}),
    "files": ({"a": "b"}, {"files"}),
    "workdir": ("w", {"workdir"}),
    "resources": ({"cpus": 2}, {"resources"}),
    "gang": (2, {"gang"}),
    "matrix": ({"k": [1]}, {"matrix"}),
    "foreach": ([1], {"foreach"}),
    "max_parallel": (7, {"max_parallel"}),
    "retry": (2, {"retry"}),
    "timeout": ("3s", {"timeouts"}),
    "outputs": ({"o": "int"}, {"outputs"}),
    "checkpoint": (True, {"checkpoint"}),
    "allow_failure": (True, {"allow_failure"}),
    "volumes": ([{"claim": "data", "mount": "/data"}], {"volumes"}),
    "template": ("rdma", {"template"}),
    "secrets": ({"KEY": "wandb"}, {"secrets"}),
    "cache": (True, {"cache"}),
    "approve": (["user:ann", "group:leads"], {"approve"}),
    "artifacts": ({"m": {"path": "m.bin"}}, {"env", "outputs"}),  # a variable that says where, and what it has
}
BESIDE = {"args": "command", "with": "call"}  # mean nothing alone
RESOURCES: Samples = {
    "gpus": (2, {"gpu_count"}),
    "gpu_type": ("H100", {"gpu_types"}),
    "gpu_memory": ("40G", {"gpu_memory_bytes"}),
    "mig": ({"profile": "1g.10gb", "count": 2}, {"mig_profile", "mig_count"}),
    "cpus": (3, {"cpu_millis"}),
    "memory": ("1G", {"memory_bytes"}),
    "shm": ("1G", {"shm_bytes"}),
    "disk": ("1G", {"disk_bytes"}),
    "rdma": (True, {"rdma"}),
    "labels": ({"zone": "a"}, {"node_labels"}),
    "tolerate": (["spot"], {"tolerate"}),
}
GANG: Samples = {
    "replicas": (5, {"replicas"}),
    "min": (2, {"min_replicas"}),
    "topology": ({"level": "rack", "mode": "preferred", "with": ["other"]}, {
        "topology", "topology_required", "topology_with",
    }),
    "launcher": ("torchrun", {"launcher"}),
    "on_failure": ("restart-all", set()),  # the only one there is
    "success": ("leader", {"success"}),
    "wait": ("3s", {"wait_ms"}),
}  # fmt: skip
CACHE: Samples = {
    "key": (["v1"], {"key"}),
    "files": (["train.py"], {"files"}),
    "ttl": ("7d", {"ttl_ms"}),
}
RETRY: Samples = {
    "max": (5, {"max_count"}),
    "backoff": ("9s", {"backoff_ms"}),
    "factor": (3, {"factor"}),
    "max_backoff": ("1h", {"max_backoff_ms"}),
    "jitter": (0.5, {"jitter"}),
    "causes": (["oom"], {"causes"}),
}
TIMEOUT: Samples = {
    "run": ("9s", {"run_ms"}),
    "queue": ("9s", {"queue_ms"}),
    "start": ("9s", {"start_ms"}),
    "idle": ("9s", {"idle_ms"}),
}
LEVELS = {  # shape of the document -> (its samples, those that stand elsewhere, what each is tried beside)
    RawDocument: (DOCUMENT, {"tasks"}, {}),
    RawTask: (TASK, {*BESIDE, "use"}, {"run": "true"}),  # `use` makes other tasks: see test_subworkflow.py
    RawResources: (RESOURCES, set(), {"gpus": 1}),
    RawGang: (GANG, set(), {"replicas": 4}),
    RawRetry: (RETRY, set(), {}),
    RawTimeout: (TIMEOUT, set(), {}),
    RawCache: (CACHE, set(), {}),
}
INSTEAD = {"command": "run", "call": "run", "mig": "gpus"}  # a field -> the one beside which it is refused
PLACES = {  # where in a task the inner shapes stand -> the field of `spec.Task`
    RawResources: ("resources", "resources"),
    RawGang: ("gang", "gang"),
    RawRetry: ("retry", "retry"),
    RawTimeout: ("timeout", "timeouts"),
    RawCache: ("cache", "cache"),
}


def compiled(task: dict[str, Any], **header: Any) -> Spec:
    tasks = {"a": task if {"command", "call"} & set(task) else {"run": "true", **task}, "other": {"run": "true"}}
    found = compile_document({"name": "w", "params": {"n": 1}, "tasks": tasks, **header})
    assert not found.faults, found.faults
    assert found.spec is not None
    return found.spec


def read(shape: type, fields: dict[str, Any]) -> msgspec.Struct:
    """The struct of the Spec that a document of this shape becomes."""
    if shape is RawDocument:
        return compiled({}, **fields)
    if shape is RawTask:
        return compiled(fields).tasks[0]
    written, kept = PLACES[shape]
    wanted: Task = compiled({written: fields}).tasks[0]
    return getattr(wanted, kept)


@pytest.mark.parametrize("shape", LEVELS)
def test_no_field_is_missing_here(shape: type) -> None:
    samples, elsewhere, _ = LEVELS[shape]
    assert {field.encode_name for field in msgspec.structs.fields(shape)} == set(samples) | elsewhere


@pytest.mark.parametrize(
    ("shape", "field"), [(shape, field) for shape, (samples, _, _) in LEVELS.items() for field in samples]
)
def test_a_field_reaches_the_spec(shape: type, field: str) -> None:
    samples, _, beside = LEVELS[shape]
    value, wanted = samples[field]
    beside = {name: given for name, given in beside.items() if name != INSTEAD.get(field)}
    plain = read(shape, beside)
    changed = read(shape, {**beside, field: value})
    different = {name for name in plain.__struct_fields__ if getattr(plain, name) != getattr(changed, name)}
    assert different <= wanted and bool(different) == bool(wanted)
