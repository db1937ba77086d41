"""Tests that submitting a workflow warns once about each feature that the runtime does not support."""

import pytest

from ffd.api.submit.capability_warnings import capability_mistakes, capability_warnings
from ffd.compiler import compile_document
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


@pytest.mark.parametrize(
    ("fields", "capabilities", "expected"),
    [
        ({}, Capabilities(needs_image=True), "a task without an `image` would fail"),
        ({"run": None, "call": "a:b"}, Capabilities(runs_functions=False), "a task with `call` would fail"),
        ({"resources": {"gpus": 0.5}}, Capabilities(shares_gpus=False), "a task that requests a fraction of a GPU"),
        ({"gang": {"replicas": 2, "launcher": "mpi"}}, Capabilities(spans_mpi=False), "a gang with `launcher: mpi`"),
    ],
)
def test_a_feature_with_which_a_task_would_fail_is_a_certain_mistake(
    fields: dict[str, object], capabilities: Capabilities, expected: str
) -> None:
    task = {key: value for key, value in {"run": "true", **fields}.items() if value is not None}
    spec = compile_document({"tasks": dict.fromkeys(("a", "b"), task)}).spec
    assert spec is not None
    (mistake,) = capability_mistakes(spec, capabilities)
    assert mistake.message.startswith(f"task a: {expected}") and mistake.hint
    assert capability_mistakes(spec, Capabilities()) == ()
