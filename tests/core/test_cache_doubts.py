"""Test that a cache hit raises a doubt exactly when there is evidence that running the task would differ."""

import pytest
from msgspec.structs import replace

from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

HEADER = "name: w\nparams: {x: 1, y: 1}\ntasks:\n"
X = '"${{ params.x }}"'


def doubts_of(*runs, outputs=None, base_dirs=("/a", "/a", "/a", "/a")):
    """Submit each (spec, params) in turn. Return the kinds of each run's doubts, and the number of attempts."""
    cluster = Cluster(nodes(1), script=lambda attempt, rank: Behaviour(outputs=outputs or {}))
    kinds = []
    for (spec, params), base_dir in zip(runs, base_dirs, strict=False):
        before = len(cluster.of(ev.DoubtRaised))
        cluster.send(submit(spec, params, base_dir=base_dir))
        cluster.run()
        kinds.append(" ".join(event.doubt.kind for event in cluster.of(ev.DoubtRaised)[before:]))
    return kinds, len(cluster.of(ev.ItemAdmitted))


def call(arguments, cache):
    return f"{HEADER}  t: {{call: 'flow:f', with: {arguments}, cache: {cache}}}\n"


def test_a_version_keeps_the_arguments_and_replaces_the_snapshot():
    cluster = Cluster(nodes(1))
    runs = [("v1", 2, "a", "w"), ("v1", 2, "b", "w"), ("v1", 9, "b", "w"), ("v2", 9, "b", "w"), ("v2", 9, "b", "other")]
    counts = []
    for version, x, code, name in runs:
        spec = replace(from_yaml(call(f"{{x: {X}}}", f"{{version: {version}}}")), name=name)
        cluster.send(submit(spec, {"x": x}, code=code * 64))
        cluster.run()
        counts.append(len(cluster.of(ev.ItemAdmitted)))
    assert counts == [1, 1, 2, 3, 4]


@pytest.mark.parametrize("cache", ["{version: v1, key: [a]}", '{version: ""}', f"{{version: {X}}}"])
def test_an_invalid_version_is_refused(cache):
    assert [fault.path for fault in compile_source(call("{}", cache).encode(), "w.yaml").faults] == [
        "tasks.t.cache.version"
    ]


@pytest.mark.parametrize(
    ("arguments", "key", "is_warned", "doubt"),
    [
        (f"{{x: {X}}}", "[v1]", True, "cached_argument"),
        (f"{{x: [{{deep: {X}}}]}}", '["${{ params.y }}"]', True, "cached_argument"),
        (f"{{x: {X}}}", f"[v1, {X}]", False, ""),
        ('{out: "runs/${{ run.id }}", n: 3}', "[v1]", False, ""),
    ],
)
def test_an_argument_outside_a_custom_key(arguments, key, is_warned, doubt):
    text = call(arguments, f"{{key: {key}}}")
    warnings = compile_source(text.encode(), "w.yaml").warnings
    assert any("does not cover the argument `x`" in warning.message for warning in warnings) == is_warned
    spec = from_yaml(text)
    assert doubts_of((spec, {"x": 2}), (spec, {"x": 2}), (spec, {"x": 9}))[0] == ["", "", doubt]


def test_an_edited_constant_outside_a_custom_key():
    runs = [(from_yaml(call(f"{{x: {x}}}", "{key: [v1]}")), {}) for x in (2, 9)]
    assert doubts_of(*runs) == (["", "cached_argument"], 1)


PIPELINES = {  # (prep, train, prep's outputs, whether another run may replace files that train reads)
    "only waits": ("run: 'prep ${{ params.x }}'", "run: train, needs: [prep]", {}, True),
    "same path": (
        "run: 'prep ${{ params.x }}', outputs: {o: string}",
        "run: 'train ${{ tasks.prep.outputs.o }}'",
        {"o": "rows.csv"},
        True,
    ),
    "redirection": (
        "run: 'seq ${{ params.x }} > rows'",
        "run: 'train rows ${{ params.x }}', needs: [prep]",
        {},
        True,
    ),
    "plain value": (
        "run: 'prep ${{ params.x }}', outputs: {o: int}",
        "run: 'train ${{ tasks.prep.outputs.o }}', needs: [prep]",
        {"o": 1},
        False,
    ),
    "a file for each value": (
        "run: 'prep > rows-${{ params.x }}'",
        "run: 'train rows-${{ params.x }}', needs: [prep]",
        {},
        False,
    ),
    "no dependent": ("run: 'prep ${{ params.x }} > rows'", "run: train", {}, False),
}


@pytest.mark.parametrize("name", PIPELINES)
def test_a_task_runs_again_if_a_run_with_other_inputs_may_have_replaced_its_files(name):
    prep, train, outputs, is_at_risk = PIPELINES[name]

    def run(fields, **options):
        spec = from_yaml(f"{HEADER}  prep: {{{fields}, {prep}}}\n  train: {{{train}}}\n")
        kinds, attempts_count = doubts_of(
            *[(spec, {"x": x}) for x in (1000, 10, 1000, 1000)], outputs=outputs, **options
        )
        return kinds, attempts_count - 4  # `train` always runs.

    assert run("cache: true") == ([""] * 4, 3 if is_at_risk else 2)
    assert run("cache: true", base_dirs=("/a", "/b", "/a", "/a")) == ([""] * 4, 2)
    assert run("cache: true, accept_doubts: [cached_overwritten]") == ([""] * 4, 2)
    doubt = "cached_overwritten" if is_at_risk else ""
    assert run("cache: {rerun_on_change: false}") == (["", "", doubt, doubt], 2)
