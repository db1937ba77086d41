"""Tests that structs round-trip through protobuf and have the same fields as their messages."""

from typing import Any, get_type_hints

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ffd.core.model import AttemptId
from ffd.core.pages import EventPage, TaskPage, WorkflowPage
from ffd.errors import Refusal
from ffd.protocol import codec
from ffd.protocol.codec import MESSAGES, from_proto, to_proto

INT64 = st.integers(-(2**63), 2**63 - 1)
# These have 32 bits on the wire, which is enough for their valid values.
INT32_FIELDS = {"_NeededFile": ["python_minor"], "Removal": ["cached_count"], "SchedulePage": ["priority"]}
TEXT = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)
JSON = st.recursive(
    st.none() | st.booleans() | INT64 | st.floats(allow_nan=False, allow_infinity=False) | TEXT,
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(TEXT, inner, max_size=3),
    max_leaves=8,
)
st.register_type_strategy(str, TEXT)
st.register_type_strategy(int, INT64)
st.register_type_strategy(float, st.floats(allow_nan=False))


def values_of(hint: Any) -> st.SearchStrategy[Any]:
    """Return a strategy for a field's type hint. Free-form JSON values are annotated as `Any`."""
    if hint == dict[str, Any]:
        return st.dictionaries(TEXT, JSON, max_size=3)
    if hint == dict[str, Any] | None:
        return st.none() | st.dictionaries(TEXT, JSON, max_size=3)
    if hint == dict[str, dict[str, Any]]:
        return st.dictionaries(TEXT, st.dictionaries(TEXT, JSON, max_size=2), max_size=2)
    if isinstance(hint, type) and issubclass(hint, msgspec.Struct):
        return structs(hint)
    arguments = getattr(hint, "__args__", ())
    struct_types = [
        argument for argument in arguments if isinstance(argument, type) and issubclass(argument, msgspec.Struct)
    ]
    if struct_types and getattr(hint, "__origin__", None) is tuple:
        return st.lists(structs(struct_types[0]), max_size=2).map(tuple)
    if struct_types:
        return st.none() | structs(struct_types[0])
    return st.from_type(hint)


def structs(kind: type[msgspec.Struct]) -> st.SearchStrategy[Any]:
    fields = {name: values_of(hint) for name, hint in get_type_hints(kind).items()}
    for name in INT32_FIELDS.get(kind.__name__, ()):
        fields[name] = fields[name].map(lambda value: value and value % 2**31)
    return st.builds(kind, **fields)


@given(st.sampled_from(sorted(MESSAGES, key=lambda kind: kind.__name__)).flatmap(structs))
def test_every_struct_round_trips(value: msgspec.Struct) -> None:
    message = to_proto(value)
    over_the_wire = type(message).FromString(message.SerializeToString())
    assert from_proto(type(value), over_the_wire) == value


def test_all_other_integers_have_64_bits() -> None:
    narrow = {
        kind.__name__: names
        for kind, message in MESSAGES.items()
        if (names := [field.name for field in message.DESCRIPTOR.fields if field.cpp_type == field.CPPTYPE_INT32])
    }
    assert narrow == INT32_FIELDS


@pytest.mark.parametrize("kind", MESSAGES, ids=lambda kind: kind.__name__)
def test_struct_and_message_have_the_same_fields(kind: type[msgspec.Struct]) -> None:
    """A TypeError here means that the struct and the message differ. Update ffd/proto/ffd/v1/pages.proto."""
    assert len(codec._plan(kind)) == len(msgspec.structs.fields(kind)) > 0


def test_mismatched_field_raises_type_error(monkeypatch: pytest.MonkeyPatch) -> None:
    class Other(msgspec.Struct):
        handle: str
        shoe_size: int

    monkeypatch.setitem(MESSAGES, Other, MESSAGES[WorkflowPage])
    with pytest.raises(TypeError, match="shoe_size"):
        to_proto(Other(handle="a.1", shoe_size=44))


def test_struct_and_message_defaults_may_differ() -> None:
    assert from_proto(EventPage, to_proto(EventPage(number=1, index=0, at_ms=0, kind="x"))).item == -1
    assert from_proto(TaskPage, to_proto(TaskPage(workflow="a.1", name="t", state="ready", replicas=0))).replicas == 0


def test_invalid_json_error_names_the_field() -> None:
    message = to_proto(TaskPage(workflow="a.1", name="t", state="ready"))
    message.outputs_json = b"[1, 2"
    with pytest.raises(Refusal) as raised:
        from_proto(TaskPage, message)
    assert (raised.value.code, raised.value.field) == ("invalid", "outputs")


def test_deeply_nested_json_is_rejected() -> None:
    with pytest.raises(Refusal):
        codec.decode_object(b'{"a":' + b"[" * 100_000 + b"]" * 100_000 + b"}", "params")


def test_attempt_ids_round_trip() -> None:
    attempt = AttemptId(7, "train", 3, 2)
    assert from_proto(AttemptId, to_proto(attempt)) == attempt


def test_a_map_is_decoded_in_the_order_of_its_keys() -> None:
    message = MESSAGES[WorkflowPage](labels=dict.fromkeys("qwertyuiop", ""))
    assert list(from_proto(WorkflowPage, message).labels) == sorted("qwertyuiop")
