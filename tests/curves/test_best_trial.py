"""Test the outputs `NAME_min` and `NAME_max`, and the answers of `why` about a sweep, with real tasks."""

import pytest
from support.web import web_daemon
from support.web.web_daemon import request

pytestmark = [pytest.mark.slow, pytest.mark.process]

COUNTED, WITH_STEPS = r":(?P<val>\S+)", r"(?P<step>\d+):(?P<val>\S+)"


@pytest.fixture(scope="module")
def run():
    """Yield a function that runs tasks to their end, and returns a reader of the workflow's routes."""
    with web_daemon.running({"local": {"slot_count": 4}}, runtime="local") as daemon:

        def run_tasks(**tasks):
            path = f"/api/v1/workflows/{daemon.submit({'name': 'w', 'tasks': tasks})}"
            request(daemon.port, f"{path}/events", Accept="text/event-stream")
            return lambda route: request(daemon.port, f"{path}/{route}").json()

        yield run_tasks


def sweep(output):
    train = {"matrix": {"last": [0.6, 0.5]}, "metrics": {"regex": COUNTED}, "outputs": {output: "float"}}
    train["run"] = "echo :0.9 :${{ matrix.last == 0.6 ? 0.2 : 0.7 }} :${{ matrix.last }}"
    return {"train": train, "pick": {"run": f"echo ${{{{ argmin(tasks.train.succeeded.outputs.{output}) }}}}"}}


@pytest.mark.full
def test_a_sweep_picks_the_trial_with_the_best_epoch(run):
    get = run(**sweep("val_min"))
    assert get("logs?task=pick")["text"] == "0\n"
    assert get("metrics?smoothing=0.5&from_step=2&to_step=2")["series"][0]["values"] == [pytest.approx(1.3 / 3)]
    assert {get(f"metrics?smoothing={bad}")["field"] for bad in ("1", "-1", "nan")} == {"smoothing"}


def test_why_names_the_unset_output_and_the_metrics(run):
    get = run(**sweep("loss"))
    for answer in (get("why")["answer"], get("why?task=pick")["answer"]):
        assert "in 2 successful items of train, output loss is declared, but was not set" in answer["details"]
        assert "the metrics of train are: val" in answer["details"] and "--sort" in answer["actions"][0]


def test_why_starts_with_a_long_error(run):
    error = "RuntimeError: mat1 and mat2 shapes cannot be multiplied (64x784 and 512x10) in the first layer"
    answer = run(t={"command": ["python3", "-c", f"raise RuntimeError({error[14:]!r})"]})("why")["answer"]
    assert error[:40] in answer["summary"] and answer["summary"].endswith("...") and error in answer["details"][0]


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize(
    ("regex", "save", "second", "low", "high"),
    [
        pytest.param(WITH_STEPS, "touch", "3:5 4:6", 2, 9, id="resumed"),
        pytest.param(WITH_STEPS, "touch", "1:5 2:6", 5, 6, id="started-over"),
        pytest.param(COUNTED, "touch", "3:5 4:6", 1, 9, id="resumed-without-steps"),
        pytest.param(COUNTED, "true", "1:5 2:6", 5, 6, id="no-checkpoint"),
    ],
)
def test_extremes_cover_the_attempts_that_were_resumed(run, regex, save, second, low, high):
    first = f'echo 1:9 2:2 3:1; {save} "$FFD_CHECKPOINT_DIR/best"; exit 1'
    task = {"run": f"if [ $FFD_ATTEMPT = 1 ]; then {first}; fi; echo {second}", "metrics": {"regex": regex}}
    task |= {"retry": {"max": 1, "backoff": "10ms"}, "checkpoint": True}
    get = run(t=task | {"outputs": {"val_min": "float", "val_max": "float"}})
    assert get("tasks/t/items")["items"][0].get("outputs") == {"val_min": low, "val_max": high}, get("logs?task=t")
