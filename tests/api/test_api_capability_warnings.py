"""Tests that submitting a workflow warns once about each feature that the runtime does not support."""

from __future__ import annotations

import pytest

from ffd._api.submit.capability_warnings import capability_warnings
from ffd.core._document import compile_document
from ffd.plugins.ports import Capabilities

EVERYTHING = Capabilities(runs_images=True, claims=(), secrets=(), templates={})


@pytest.mark.parametrize(
    ("fields", "capabilities", "expected"),
    [
        ({"image": "torch"}, Capabilities(), "`image` is ignored"),
        ({"workdir": "src"}, Capabilities(runs_images=True, has_files=False), "a relative `workdir`"),
        (
            {"cache": {"files": ["x"]}},
            Capabilities(runs_images=True, has_files=False),
            "tasks with `cache.files` are never cached",
        ),
        (
            {"cache": True, "artifacts": {"m": {"path": "m"}, "u": {"uri": "s3://b/u"}}},
            Capabilities(runs_images=True, has_files=False),
            "tasks with a `path` artifact are never cached",
        ),
        ({"secrets": {"KEY": "wandb"}}, Capabilities(runs_images=True), "`secrets` is ignored"),
        ({"template": "rdma"}, Capabilities(runs_images=True), "`template` is ignored"),
        ({"volumes": [{"claim": "x", "mount": "/x"}]}, Capabilities(runs_images=True), "`volumes` and `storage` are"),
        (
            {"gang": {"replicas": 2, "topology": "same-rack"}},
            Capabilities(runs_images=True, places_itself=True),
            "`topology` is not guaranteed",
        ),
        ({}, Capabilities(needs_image=True), "tasks without an `image` will fail"),
        ({"run": None, "call": "a:b"}, Capabilities(runs_functions=False), "tasks with `call` will fail"),
        ({"resources": {"gpus": 0.5}}, Capabilities(shares_gpus=False), "tasks that request a fraction of a GPU"),
        ({"gang": {"replicas": 2, "launcher": "mpi"}}, Capabilities(spans_mpi=False), "gangs with `launcher: mpi`"),
    ],
)
def test_unsupported_feature_produces_one_warning(
    fields: dict[str, object], capabilities: Capabilities, expected: str
) -> None:
    task = {key: value for key, value in {"run": "true", **fields}.items() if value is not None}
    document = {"tasks": dict.fromkeys(("a", "b"), task)}
    spec = compile_document(document).spec
    assert spec is not None
    (warning,) = capability_warnings(spec, capabilities)
    assert warning.startswith(expected)
    assert capability_warnings(spec, EVERYTHING) == ()


def test_plain_workflow_produces_no_warnings() -> None:
    tasks = {"a": {"run": "true", "workdir": "/data"}, "b": {"run": "true", "gang": 2}}
    spec = compile_document({"tasks": tasks}).spec
    assert spec is not None
    assert capability_warnings(spec, Capabilities(has_files=False, places_itself=True)) == ()
