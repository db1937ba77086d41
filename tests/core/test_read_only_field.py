"""The `read_only` field of an input."""

import msgspec
import pytest

from ffd.compiler.compile import compile_document
from ffd.display.document import readable

URI = "ffd://default/" + "0" * 64


def compiled(inputs: dict, **fields):
    return compile_document({"tasks": {"t": {"inputs": inputs, **(fields or {"run": "true"})}}})


@pytest.mark.parametrize("fields", [{}, {"roles": {"a": {"run": "true"}, "b": {"run": "true"}}}])
def test_read_only_changes_nothing_else_in_the_task(fields):
    inputs = {"a": {"uri": URI, "read_only": True}, "b": {"uri": [URI, URI], "read_only": True}, "c": {"uri": URI}}
    [task] = compiled(inputs, **fields).spec.tasks
    [plain] = compiled({"a": URI, "b": [URI, URI], "c": URI}, **fields).spec.tasks
    assert task == msgspec.structs.replace(plain, read_only_inputs=("a", "b/0", "b/1"))
    shown = readable(msgspec.to_builtins(task))["inputs"]
    assert (shown["a"], shown["c"]) == (inputs["a"], URI)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        ({"read_only": True}, "uri"),
        ({"uri": "model"}, "expected a run:, ffd://"),
        ({"uri": URI, "readonly": 1}, "readonly"),
    ],
)
def test_a_mistake_is_reported(value, text):
    [fault] = compiled({"a": value}).faults
    assert text in fault.message
