"""Test that the messages for mistakes that are common in ported pipelines lead to the correction."""

import pytest

from ffd.compiler.compile import compile_document
from ffd.core.spec_rules.limits import DocumentLimits
from ffd.core.spec_rules.locations import uri_error


@pytest.mark.parametrize("secret", ["${{ params.name }}/key", {"name": "${{ params.name }}"}])
def test_a_secret_cannot_be_an_expression(secret):
    document = {"params": {"name": "a"}, "tasks": {"t": {"run": "x", "secrets": {"KEY": secret}}}}
    (fault,) = compile_document(document).faults
    assert fault.message == "expressions are not allowed in `secrets`"


@pytest.mark.parametrize(
    ("place", "suffix", "count"),
    [({"store": True}, "/1", 1), ({"store": True}, "", 0), ({"to": "s3://bucket/p"}, "/1", 0)],
)
def test_a_path_inside_a_stored_directory_gets_a_warning(place, suffix, count):
    split = {"run": "x", "artifacts": {"p": {"path": "p", **place}}}
    read = {"run": "x", "inputs": {"x": "${{ tasks.split.artifacts.p.uri }}" + suffix}}
    compiled = compile_document({"tasks": {"split": split, "read": read}})
    assert compiled.spec is not None
    assert sum("fetched whole" in each.message for each in compiled.warnings) == count


@pytest.mark.parametrize(
    ("value", "limit"),
    [("${{ params.a }}" * 2, "text_bytes"), (["x${{ params.a }}"] * 20, "expanded_bytes")],
    ids=["one", "many"],
)
def test_an_oversized_argument_of_a_sub_workflow_names_its_limit(value, limit):
    child = {"params": {"x": {"type": "json"}}, "tasks": {"a": {"run": "x"}}}
    document = {"params": {"a": "x" * 100_000}, "tasks": {"t": {"use": child, "with": {"x": value}}}}
    (fault,) = compile_document(document, limits=DocumentLimits(expanded_bytes=1 << 20)).faults
    assert limit in fault.message


def test_the_error_for_a_path_inside_a_stored_directory_shows_that_path():
    message = uri_error(f"ffd://default/{'a' * 64}/part-1")
    assert "fetched whole" in message and "/part-1" in message
