"""Compare `ffd ls --sort`, the web list and `--keep-best` with a direct calculation, over random jobs and sweeps."""

import json
import os
import random
import re
from itertools import product
from statistics import mean
from typing import NamedTuple

import anyio.from_thread
import pytest
from support.forked_cli import run_ffd
from support.waiting import eventually
from support.web import web_daemon

from ffd.cli.running.remove_files import best_trials
from ffd.client import Client

pytestmark = [pytest.mark.full, pytest.mark.server]

SIGNS = {"loss": 1, "acc": -1}  # The lowest product with the sign is best.


class Trial(NamedTuple):
    lr: int
    seed: int
    printed: dict[str, float | str]
    exit_code: int
    is_reported: bool  # whether the printed values are also metrics, which outlast a failure

    def has(self, metric):
        return self.exit_code == 0 and self.printed[metric] != "nan"

    def has_so_far(self, metric):
        return self.is_reported and self.exit_code != 0 and self.printed[metric] != "nan"


class Run(NamedTuple):
    name: str
    kind: str  # job, grid or seeds
    objective: str
    trials: list[Trial]

    @property
    def labels(self):
        return {"loss": {"ffd-minimize": "main.loss"}, "acc": {"ffd-maximize": "main.acc"}, "": {}}[self.objective]

    @property
    def is_ranked(self):
        return self.kind != "job" and bool(self.objective) and any(each.has(self.objective) for each in self.trials)

    def settings(self, metric, sign):
        """Return the groups of trials that have a mean, best first."""
        groups = [[each for each in self.trials if each.lr == lr] for lr in range(self.trials[-1].lr + 1)]
        groups = [group for group in groups if numbers(group, metric)]
        return sorted(groups, key=lambda group: sign * mean(numbers(group, metric)))


def numbers(trials, metric):
    return [each.printed[metric] for each in trials if each.has(metric)]


def random_run(rng, name, is_reported):
    kind = rng.choice(["job", "grid", "seeds", "seeds"])
    trials = []
    for lr, seed in product(range(1 if kind == "job" else 3), range(rng.randint(2, 3) if kind == "seeds" else 1)):
        printed = {metric: "nan" if rng.random() < 0.2 else rng.randint(-9, 9) / 10 for metric in SIGNS}
        trials.append(Trial(lr, seed, printed, int(rng.random() < 0.15), is_reported))
    return Run(name, kind, rng.choice(["loss", "acc", ""]), trials)


def document(run):
    """Build a workflow whose numbers are outputs on the virtual runtime, and lines of the log on the local one."""
    task = {
        "run": 'echo "$VIRTUAL_OUTPUTS" | tr -d \'"\'; exit "$VIRTUAL_EXIT"',
        "metrics": {"regex": r"loss: (?P<loss>\S+), acc: (?P<acc>[^}]+)"},
        "outputs": {run.objective: "float"} if run.objective else {},
    }
    index = "0"
    if run.kind != "job":
        task["matrix"] = {"lr": [0, 1, 2]}
        index = "matrix.lr"
    if run.kind == "seeds":
        count = len(run.trials) // 3
        task["matrix"]["seed"] = list(range(count))
        index = f"matrix.lr * {count} + matrix.seed"
    params = {
        "outputs": [json.dumps(each.printed) for each in run.trials],
        "exit": [each.exit_code for each in run.trials],
    }
    task["env"] = {f"VIRTUAL_{name.upper()}": f"${{{{ params.{name}[{index}] }}}}" for name in params}
    return {"name": run.name, "labels": run.labels, "params": params, "fail_fast": False, "tasks": {"main": task}}


def expected_cell(run, metric, sign):
    """Return the number with which a run is listed, or None, and its mark."""
    if run.is_ranked:
        setting = run.settings(run.objective, SIGNS[run.objective])[0]
        values = numbers([each for each in setting if each.has(run.objective)], metric)
    else:
        setting = next(iter(run.settings(metric, sign)), [])
        values = numbers(setting, metric)
    if not values:
        return expected_incomplete_cell(run, metric, sign)
    if run.kind != "seeds":
        return values[0], ""
    return mean(values), "(mean)" if len(values) == len(setting) else f"(mean of {len(values)}/{len(setting)})"


def expected_incomplete_cell(run, metric, sign):
    trials = run.trials
    if run.objective and (scored := [each for each in trials if each.has_so_far(run.objective)]):
        trials = [min(scored, key=lambda each: SIGNS[run.objective] * each.printed[run.objective])]
    values = [sign * each.printed[metric] for each in trials if each.has_so_far(metric)]
    return (sign * min(values), "(so far)") if values else (None, "")


def rows_of(lines):
    """Return the handle and the mark in each row of a list."""
    return [(re.search(r"r\d+\.1", line)[0], "".join(re.findall(r"\(mean[^)]*\)|\(so far\)", line))) for line in lines]


@pytest.fixture(
    scope="module", params=["virtual", pytest.param("local", marks=[pytest.mark.full, pytest.mark.process])]
)
def lab(request):
    """Yield a daemon and its finished runs, newest first."""
    rng = random.Random(request.param)
    runs = [
        random_run(rng, f"r{number}", request.param == "local")
        for number in range(50 if request.param == "virtual" else 16)
    ]
    with web_daemon.running(runtime=request.param) as daemon:
        for run in runs:
            workflow = daemon.submit(document(run))
            web_daemon.request(daemon.port, f"/api/v1/workflows/{workflow}/events", Accept="text/event-stream")
        yield daemon, runs[::-1]


@pytest.mark.parametrize(("metric", "order"), [("loss", ""), ("acc", ""), ("loss", "desc"), ("acc", "asc")])
def test_both_lists_have_the_calculated_order_and_marks(lab, page, tmp_path, metric, order):
    daemon, runs = lab
    sign = {"": SIGNS[metric], "asc": 1, "desc": -1}[order]
    cells = [(run, *expected_cell(run, metric, sign)) for run in runs]
    cells.sort(key=lambda cell: (cell[1] is None, cell[2] == "(so far)", sign * (cell[1] or 0)))
    expected = [(f"{run.name}.1", mark) for run, _, mark in cells]
    assert any("/" in mark for _, mark in expected)

    flags = [f"--{order}"] if order else []
    env = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path)}
    lines = run_ffd("ls", "--address", daemon.socket, "--sort", metric, *flags, env=env).stdout.splitlines()[1:]
    assert rows_of(lines) == expected
    for line, (_, value, _) in zip(lines, cells, strict=True):
        assert value is None or float(line.partition("(")[0].split()[-1]) == pytest.approx(value, rel=1e-5)

    page.goto(f"{daemon.url}/ui/#/runs?sort=main.{metric}&order={order}&column=outputs.main.{metric}")
    page.locator("table.runs").wait_for()
    assert rows_of(page.locator("table.runs tbody tr").all_inner_texts()) == expected


def test_keep_best_spares_the_calculated_trials(lab):
    daemon, runs = lab

    async def fetch(name):
        async with await Client.connect(daemon.socket) as client:
            return await client.items(f"{name}.1", "main", history=True)

    with anyio.from_thread.start_blocking_portal() as portal:
        sweeps = [(run, portal.call(fetch, run.name)) for run in runs if run.is_ranked]
    assert sweeps
    for (run, pages), count in product(sweeps, (1, 2)):
        metric, sign = run.objective, SIGNS[run.objective]
        ranked = sorted((sign * each.printed[metric], each) for each in run.trials if each.has(metric))
        kept = [each for _, each in ranked[:count]]
        kept += [each for each in run.trials if each.exit_code == 0 and not each.has(metric)]
        settings = run.settings(metric, sign)
        complete = [group for group in settings if all(each.has(metric) for each in group)]
        kept += [each for group in settings[:count] + complete[:1] for each in group]
        worst = max(sign * each.printed[metric] for each in kept if each.has(metric) or each.has_so_far(metric))
        kept += [each for each in run.trials if each.has_so_far(metric) and sign * each.printed[metric] < worst]
        assert best_trials("main", pages, run.labels, count) == set(map(run.trials.index, kept)), run


@pytest.mark.process
def test_running_cancelled_and_timed_out_trials_are_ranked_alike_everywhere(page, tmp_path):
    losses = random.Random(0).sample(range(1, 100), 8)
    unfinished = sorted(range(8), key=losses.__getitem__)[::3]  # The first is the best trial.
    script = f"echo loss $LOSS; case $INDEX in {'|'.join(map(str, unfinished))}) sleep 600; esac"
    index = "matrix.lr * 2 + matrix.seed"
    task = {
        "matrix": {"lr": [0, 1, 2, 3], "seed": [0, 1]},
        "env": {"INDEX": f"${{{{ {index} }}}}", "LOSS": f"${{{{ params.losses[{index}] }}}}"},
        "run": script,
        "metrics": {"regex": r"loss (?P<loss>\S+)"},
        "outputs": {"loss": "float"},
    }
    fields = {"labels": {"ffd-minimize": "main.loss"}, "params": {"losses": losses}, "fail_fast": False}
    order = sorted(range(8), key=lambda item: (item in unfinished, losses[item]))
    with web_daemon.running({"local": {"slot_count": 8}}, runtime="local") as daemon:

        def ffd(command, *words):
            env = {**os.environ, "XDG_CONFIG_HOME": str(tmp_path)}
            return run_ffd(command, "--address", daemon.socket, *words, env=env).stdout

        def served(run):
            return web_daemon.request(daemon.port, f"/api/v1/workflows/{run}/tasks/main/ranking").json()

        def check(run):
            eventually(lambda: [len(served(run)[key]) for key in ("trials", "incomplete")] == [5, 3], what="the scores")
            assert served(run) == json.loads(ffd("describe", run, "-o", "json"))["ranking"]
            page.goto("about:blank")
            page.goto(f"{daemon.url}/ui/#/runs/{run}")
            page.locator(".facts", has_text=f"main[{unfinished[0]}] has not succeeded, but is better").wait_for()
            assert page.locator(".items a").all_inner_texts() == [f"main[{item}]" for item in order]
            assert page.locator(".items td:has(small) .value").all_inner_texts() == [str(losses[i]) for i in unfinished]
            means = [f"{each['mean']:g}" for each in served(run)["settings"] if each["count"]]
            assert page.locator(".settings td:nth-child(2) .value").all_inner_texts() == means

        daemon.submit({"name": "stopped", "tasks": {"main": task}, **fields})
        try:
            check("stopped.1")
        finally:
            ffd("cancel", "stopped.1")
            ffd("wait", "stopped.1")
        check("stopped.1")
        daemon.submit({"name": "late", "tasks": {"main": task | {"timeout": "10s"}}, **fields})
        ffd("wait", "late.1")
        check("late.1")

        page.goto(f"{daemon.url}/ui/#/compare?run=late.1/main[{unfinished[0]}]&run=stopped.1")
        page.locator(".comparison td", has_text=f"{min(losses)}(so far)").wait_for()
        daemon.submit()
        page.goto(f"{daemon.url}/ui/#/runs")
        page.locator(".runs .reason", has_text="approv").wait_for()
        assert "timeout" in page.locator(".runs .reason.bad").inner_text()
        assert not {"Project", "User"} & set(page.locator(".runs th").all_inner_texts())
