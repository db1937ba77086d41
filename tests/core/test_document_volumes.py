"""Tests for `storage` and `volumes`, which mount claims and scratch volumes."""

from typing import Any

import msgspec
import pytest

from ffd.compiler import compile_document
from ffd.core.spec import Volume
from ffd.views.readable import readable

DATA = {"claim": "data", "mount": "/data"}
SCRATCH = {"mount": "/work", "scratch": True}


def test_all_tasks_mount_storage_in_addition_to_their_own_volumes() -> None:
    scratch = {"claim": "scratch.a", "mount": "/scratch/x", "sub_path": "llm/${{ params.run }}", "read_only": True}
    tasks = {"a": {"run": "true", "volumes": [scratch]}, "b": {"run": "true"}}
    document = {"params": {"run": "r7"}, "storage": DATA, "tasks": tasks, "finally": {"c": {"run": "true"}}}
    spec = compile_document(document).spec
    assert spec is not None
    storage = Volume("data", "/data")
    assert spec.tasks[0].volumes == (storage, Volume("scratch.a", "/scratch/x", "llm/r7", True))
    assert spec.tasks[1].volumes == spec.finally_tasks[0].volumes == (storage,)


@pytest.mark.parametrize(
    ("volume", "message"),
    [
        ({"claim": "/srv/data"}, "expected the name of a volume claim, such as datasets, got `/srv/data`"),
        ({"claim": "Data"}, "expected the name of a volume claim"),
        ({"claim": ""}, "expected the name of a volume claim"),
        ({"mount": "data"}, "expected an absolute directory path, such as /data, got `data`"),
        ({"mount": ""}, "missing required field `mount`"),
        ({"mount": ["/data"]}, "expected a string"),
        ({"mount": "/"}, "expected an absolute directory path"),
        ({"mount": "/data/"}, "expected an absolute directory path"),
        ({"mount": "/data/../etc"}, "expected an absolute directory path"),
        ({"mount": "/ffd/home"}, "the mount path /ffd/home is reserved: choose another path"),
        ({"mount": "/proc"}, "the mount path /proc is reserved"),
        ({"sub_path": "../other"}, "expected a relative path inside the volume"),
        ({"sub_path": "/etc"}, "expected a relative path inside the volume"),
        ({"sub_path": ""}, "expected a relative path inside the volume"),
        ({"host_path": "/etc"}, "unknown field `host_path`"),
    ],
    ids=str,
)
def test_invalid_volumes_are_rejected(volume: dict[str, Any], message: str) -> None:
    for document in (
        {"storage": {**DATA, **volume}, "tasks": {"a": {"run": "true"}}},
        {"tasks": {"a": {"run": "true", "volumes": [{**DATA, **volume}]}}},
    ):
        (error,) = compile_document(document).faults
        assert error.message.startswith(message)


def test_duplicate_mount_path_is_rejected() -> None:
    task = {"run": "true", "volumes": [{"claim": "other", "mount": "/data"}]}
    (error,) = compile_document({"storage": DATA, "tasks": {"a": task}}).faults
    assert error.message == "another volume is already mounted at /data"


def test_a_scratch_volume_is_no_claim_and_is_shown_as_written() -> None:
    volumes = [{"claim": "data", "mount": "/work/data"}, SCRATCH]
    spec = compile_document({"defaults": {"volumes": volumes}, "tasks": {"a": {"run": "true"}}}).spec
    assert spec is not None
    assert (spec.tasks[0].volumes, spec.tasks[0].scratch_dirs) == ((Volume("data", "/work/data"),), ("/work",))
    assert readable(msgspec.to_builtins(spec.tasks[0]))["volumes"] == volumes


@pytest.mark.parametrize(
    ("volume", "message"),
    [
        (SCRATCH, "`storage` is shared between tasks, so it cannot be a scratch volume"),
        ({"mount": "/work"}, "missing required field `claim`"),
    ],
)
def test_storage_needs_a_claim(volume: dict[str, Any], message: str) -> None:
    (error,) = compile_document({"storage": volume, "tasks": {"a": {"run": "true"}}}).faults
    assert error.message == message and "volumes`" in error.hint


def test_the_resolver_gets_the_scratch_volumes_that_all_its_tasks_have() -> None:
    task = {"run": "true", "python": {"requirements": ["numpy"]}, "env": {"UV_CACHE_DIR": "/work/uv"}}
    tasks = {"a": {**task, "volumes": [SCRATCH, {**SCRATCH, "mount": "/own"}]}, "b": {**task, "volumes": [SCRATCH]}}
    spec = compile_document({"tasks": tasks}).spec
    assert spec is not None
    assert [task.scratch_dirs for task in spec.tasks if task.resolves_python] == [("/work",)]


@pytest.mark.parametrize(
    ("fields", "is_refused"),
    [
        ({"checkpoint": {"path": "/work/saved"}}, True),
        ({"checkpoint": {"path": "/work/saved/${{ run.id }}"}}, True),
        ({"checkpoint": {"path": "saved"}, "workdir": "/work"}, False),
        ({"checkpoint": {"path": "/work/data/saved"}}, False),
        ({"checkpoint": {"path": "/work/${{ run.id }}"}}, False),  # It may be on the claim.
        ({"checkpoint": {"path": "/workspace/saved"}}, False),
        ({"checkpoint": {"path": "$FFD_RUN_DIR/saved"}}, False),
        ({"checkpoint": True, "workdir": "/work"}, False),
        ({"artifacts": {"m": {"path": "/work/m.bin"}}}, True),
        ({"artifacts": {"m": {"path": "m.bin"}}, "workdir": "/work"}, True),
        ({"artifacts": {"m": {"path": "m.bin", "store": True}}, "workdir": "/work"}, False),
        ({"artifacts": {"m": {"path": "data/m.bin"}}, "workdir": "/work"}, False),
        ({"artifacts": {"m": {"path": "../other/m.bin"}}, "workdir": "/work"}, False),
        ({"artifacts": {"m": {"path": "$FFD_RUN_DIR/m.bin"}}, "workdir": "/work"}, False),
        ({"artifacts": {"m": {"uri": "s3://bucket/m.bin"}}, "workdir": "/work"}, False),
    ],
    ids=str,
)
def test_nothing_that_must_last_stays_in_a_scratch_volume(fields: dict[str, Any], is_refused: bool) -> None:
    task = {"run": "true", "volumes": [SCRATCH, {"claim": "data", "mount": "/work/data"}], **fields}
    errors = [fault.message for fault in compile_document({"tasks": {"a": task}}).faults]
    assert [error.endswith("would be deleted with the scratch volume at /work") for error in errors] == [
        True
    ] * is_refused
