"""Tests for `storage` and `volumes`, which mount persistent data into tasks."""

from __future__ import annotations

from typing import Any

import pytest

from ffd.core._document import compile_document
from ffd.core.spec import Volume

DATA = {"claim": "data", "mount": "/data"}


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
