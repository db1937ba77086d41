"""Tests for `tasks.T.succeeded`, `argmin` and `argmax`, which let a sweep survive its bad trials."""

import json
import random

import pytest

from ffd.core import effects as ef
from ffd.core import events as ev
from ffd.core import reports as rp
from ffd.core.expr import ExprError, Scope, compile_expr, evaluate
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import from_yaml, nodes, submit

TRIAL = {"run": "work", "outputs": {"loss": "float", "tag": "string"}, "allow_failure": True}
LISTS = ("index", "item", "matrix.seed", "outputs.loss", "outputs.tag")
SEEDS = [7, 8]


def run(tasks, results):
    """Run a workflow whose trials end with `results`, where None is a crash. Return the reader's values or error."""
    state = State()
    inputs = [rp.InventoryReported(nodes(4)), submit(from_yaml(json.dumps({"fail_fast": False, "tasks": tasks})))]
    for now in range(1, 10_000):
        decision = step(state, inputs, now)
        inputs = []
        for event in decision.events:
            if isinstance(event, ev.AttemptEnded) and event.cause and event.cause.kind == "input":
                return event.cause.message
        for launch in (effect for effect in decision.effects if isinstance(effect, ef.Launch)):
            attempt = launch.attempt
            if attempt.task == "best":
                return {name: json.loads(value) for name, value in launch.env.items() if name.startswith("V")}
            index = attempt.item if attempt.task == "trial" else int(attempt.task.split("_")[1])
            loss = results[index]
            outputs = (("loss", str(loss)), ("tag", f"t{index}"))
            inputs.append(rp.ReplicaExited(attempt, 0, int(loss is None), outputs=outputs))
    raise AssertionError("the reader never started")


def reader(*expressions):
    env = {f"V{number}": "${{ [" + source + "] }}" for number, source in enumerate(expressions)}
    return {"needs": {"trial": "done"}, "run": "work", "env": env}


@pytest.mark.parametrize("seed", range(8))
@pytest.mark.parametrize(
    "body",
    [TRIAL, {"use": {"tasks": {"fit": TRIAL}}}, {"use": {"tasks": {"fit": {**TRIAL, "allow_failure": False}}}}],
    ids=["task", "use-allowed", "use"],
)
def test_lists_are_aligned_over_the_good_trials(body, seed) -> None:
    rng = random.Random(seed)
    names = list("abcdef")[: rng.randint(1, 6)]
    results = [rng.choice([None, "nan", "inf", 0.25, 0.5, rng.random()]) for _ in range(2 * len(names))]
    good = [index for index, loss in enumerate(results) if isinstance(loss, float)]
    tasks = {
        "trial": {**body, "foreach": names, "matrix": {"seed": SEEDS}},
        "best": reader(*(f"tasks.trial.succeeded.{name}" for name in LISTS)),
    }
    assert [value for (value,) in run(tasks, results).values()] == [
        good,
        [names[index // 2] for index in good],
        [SEEDS[index % 2] for index in good],
        [results[index] for index in good],
        [f"t{index}" for index in good],
    ]


def test_the_best_of_2000_trials_is_found_despite_a_nan_and_a_crash() -> None:
    results = [1 + abs(index - 1234) for index in range(2000)]
    results[3], results[700] = "nan", None
    best = "tasks.trial.succeeded.outputs.tag[argmin(tasks.trial.succeeded.outputs.loss)]"
    assert run({"trial": {**TRIAL, "foreach": "range(2000)"}, "best": reader(best)}, results) == {"V0": ["t1234"]}


def test_the_reader_fails_clearly_without_good_trials() -> None:
    trial = {**TRIAL, "foreach": [1, 2]}
    message = run({"trial": trial, "best": reader("argmax(tasks.trial.succeeded.outputs.loss)")}, [None, "nan"])
    assert "`argmax` of an empty list" in message
    message = run({"trial": trial, "best": reader("tasks.trial.outputs.loss")}, [1.0, "nan"])
    assert "use tasks.trial.succeeded.outputs.loss" in message


@pytest.mark.parametrize(
    ("source", "index"), [("argmin([2, 1, 1])", 1), ("argmax([0.5, 2.0, 2.0])", 1), ('argmin(["b", "a"])', 1)]
)
def test_argmin_and_argmax_return_the_first_best_index(source, index) -> None:
    assert evaluate(compile_expr(source, Scope()), {}) == index


@pytest.mark.parametrize(
    ("source", "message"),
    [
        ("tasks.sweep.succeeded", "must be followed by the list"),
        ("tasks.sweep.succeeded.loss", "must be followed by the list"),
        ("tasks.sweep.succeeded.outputs.los", "declares no output"),
        ("tasks.sweep.succeeded.matrix.bs", "unknown matrix key"),
        ("tasks.sweep.succeeded.item", "has no `foreach`"),
        ("tasks.plain.succeeded.index", "has no `foreach` or `matrix`"),
        ("argmin([true])", "cannot be applied"),
    ],
)
def test_mistakes_are_found_before_the_workflow_runs(source, message) -> None:
    spec = from_yaml(json.dumps({"tasks": {"sweep": {**TRIAL, "matrix": {"lr": [1]}}, "plain": TRIAL}}))
    with pytest.raises(ExprError, match=message):
        compile_expr(source, Scope.of_spec(spec))
