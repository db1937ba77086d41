"""A lookup in a workflow function examines few elements in Python, and still finds every possible match."""

import json
import sys
import warnings
from collections import Counter
from unittest import mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

import ffd
from ffd.sdk._authoring import operand
from ffd.sdk._authoring.assumptions import Assumptions, assumptions
from ffd.sdk._authoring.placeholders import Value, formatted

LOOKUPS = {
    "dict": (dict.fromkeys, lambda keys, key: key in keys),
    "set": (set, lambda keys, key: key in keys),
    "get": (dict.fromkeys, lambda keys, key: keys.get(key)),
    "subscript": (Counter, lambda keys, key: keys[key]),
    "count": (list, lambda keys, key: keys.count(key)),
    "growing list": (list, lambda keys, key: key in keys or keys.append(key)),
}
KEYS = {
    "constants": lambda name, i: f"w{i:04}",
    "placeholders": lambda name, i: f"runs/{name}/{i:04}",
    "tuples": lambda name, i: (f"runs/{name}", i),
    "mixed": lambda name, i: (f"w{i:04}", i, f"{name}/{i:04}")[i % 3],
}


def count_calls(make, look_up, key_of, size):
    events = []

    @ffd.workflow
    def flow(name: str = "a"):
        ffd.step("t", run=f"echo {name}")
        keys, watch = make(key_of(name, i) for i in range(size)), sys.getprofile()
        sys.setprofile(lambda frame, event, argument: events.append(event))
        for i in range(5000, 5010):
            look_up(keys, key_of(name, i))
        sys.setprofile(watch)

    flow.document()
    return events.count("call") + events.count("c_call")


@pytest.mark.parametrize(
    ("lookup", "keys"), [*((each, "constants") for each in LOOKUPS), *(("dict", each) for each in list(KEYS)[1:])]
)
@pytest.mark.full
def test_the_number_of_calls_does_not_grow_with_the_collection(lookup, keys):
    small, large = (count_calls(*LOOKUPS[lookup], KEYS[keys], size) for size in (10, 300))
    assert small > 100, "the lookups were not checked at all"
    assert large < 2 * small


@pytest.mark.full
def test_a_placeholder_that_replaces_an_element_is_found():
    @ffd.workflow
    def flow(name: str = "a"):
        path, words = f"runs/{name}", [f"w{i}" for i in range(1000)]
        before = "runs/early" in words
        words[500] = path
        ffd.step("t", run=f"echo {before} {'runs/late' in words}")

    document = json.dumps(flow.document())
    assert "runs/late" in document and "runs/early" not in document


KNOWN = {"${{ params.s }}": Value("params.s", kind=str), "${{ params.n }}": Value("params.n", kind=int)}
TEXTS = st.lists(st.sampled_from([*KNOWN, "a", "1", "}", "}}", "$", "${{"]), max_size=3).map("".join)
SCALARS = st.sampled_from([1, 1.0, True, 2, None, float("nan")])
SHAPES = [TEXTS, st.tuples(TEXTS, SCALARS), st.lists(TEXTS | st.tuples(TEXTS), max_size=2)]


def checks_and_warnings(key, elements):
    made = mock.Mock(Assumptions)
    tokens = formatted.set(dict(KNOWN)), assumptions.set(made)
    try:
        with warnings.catch_warnings(record=True) as caught:
            warnings.simplefilter("always")
            operand.Operand(key).matched(*elements)
    finally:
        for token in tokens:
            token.var.reset(token)
    return made.add.call_args_list, [str(each.message) for each in caught]


@given(st.one_of(st.lists(shape, min_size=2) for shape in (*SHAPES, st.one_of(SCALARS, *SHAPES))))
def test_the_filter_changes_no_check_or_warning(values):
    key, *elements = values
    with mock.patch.object(operand, "possible_matches", lambda key, collection: collection):
        expected = checks_and_warnings(key, elements)
    assert checks_and_warnings(key, elements) == expected
