"""Test that a sweep over seeds ranks its settings, and that later commands find the ranking and the best run."""

import csv
import json
import random
import shlex
import statistics
import subprocess
from typing import Any

import pytest
from msgspec.structs import replace
from support.curves import event_writer
from support.doc_pages import PageRunner
from support.waiting import eventually

from ffd.cli.running.remove_files import best_trials
from ffd.cli.viewing import ranking
from ffd.core.pages import AttemptPage, ItemPage
from ffd.protocol.ranking.objective import source_metric
from ffd.protocol.ranking.trials import rank

MAXIMIZE = {"ffd-maximize": "t.x"}


def trial(index: int, value: Any, state: str = "succeeded", **matrix: Any) -> ItemPage:
    """Build a trial whose last report was `value`. Only a number becomes its output."""
    outputs = {"x": value} if isinstance(value, int | float) else {}
    progress = {} if value is None else {"x": value}
    values = {"matrix": matrix}
    return ItemPage(
        workflow="w.1", task="t", item=index, state=state, outputs=outputs, progress=progress, values=values
    )


def text_of(trials: list[ItemPage], labels: dict[str, str]) -> str:
    lines = ranking.table_lines(rank("t", trials, labels), trials, "w.1")
    return "\n".join(" ".join(line.split()) for line in lines)


@pytest.mark.parametrize("seed", range(20))
def test_every_trial_is_counted_and_only_successful_numbers_are_averaged(seed: int) -> None:
    rng = random.Random(seed)
    trials = []
    for index in range(rng.randint(1, 40)):
        value = rng.choice([rng.uniform(-9, 9), rng.randint(-9, 9), rng.choice(["nan", "inf", None])])
        state = rng.choice(["succeeded"] * 5 + ["failed", "running"])
        trials.append(trial(index, value, state, lr=rng.choice([1, "1", [2]]), seed=index, fold=index % 2))
    is_maximized = seed % 2 == 0
    settings = rank("t", trials, MAXIMIZE if is_maximized else {"ffd-minimize": "t.x"}).settings

    assert sorted(index for setting in settings for index in setting.trials) == list(range(len(trials)))
    for setting in settings:
        own = [page for page in trials if {"lr": page.values["matrix"]["lr"]} == setting.values]
        numbers = [page.outputs["x"] for page in own if page.state == "succeeded" and page.outputs]
        assert (setting.count, sum(setting.omitted.values())) == (len(numbers), len(own) - len(numbers))
        assert setting.mean == (pytest.approx(statistics.mean(numbers)) if numbers else None)
        assert setting.std == (pytest.approx(statistics.stdev(numbers)) if len(numbers) > 1 else None)
    means = [setting.mean for setting in settings if setting.mean is not None]
    assert [setting.mean for setting in settings[: len(means)]] == sorted(means, reverse=is_maximized)


@pytest.mark.safety
@pytest.mark.parametrize("has_seeds", [False, True])
@pytest.mark.parametrize(("label", "sign"), [("ffd-minimize", 1), ("ffd-maximize", -1)])
def test_unfinished_trials_keep_their_score_and_their_files_but_get_no_rank(label, sign, has_seeds) -> None:
    rng = random.Random(0)
    labels = {label: "t.x"}
    for _ in range(100):
        trials, scores = [], {}
        for index in range(rng.randint(1, 12)):
            value = rng.choice([*range(-5, 6), "nan", "-inf", None]) if index else 0
            state = rng.choice(["succeeded", "succeeded", "running", "cancelled", "failed"]) if index else "succeeded"
            page = trial(index, value, state, **({"lr": index // 2, "seed": index % 2} if has_seeds else {"lr": index}))
            if state != "succeeded":
                page = replace(page, outputs={})
                if rng.random() < 0.3:  # Its retry has reported nothing.
                    earlier = AttemptPage(attempt=1, state="failed", progress=page.progress)
                    page = replace(page, progress={}, attempts=(earlier,))
            if isinstance(value, int):
                scores[index] = sign * value
            trials.append(page)
        order = sorted(scores, key=scores.get)
        unfinished = [index for index in order if trials[index].state != "succeeded"]
        ranked = rank("t", trials, labels)
        assert ranked.trials == [index for index in order if index not in unfinished]
        assert [(each.item, sign * each.value, each.beats_best) for each in ranked.incomplete] == [
            (index, scores[index], scores[index] < scores[ranked.trials[0]]) for index in unfinished
        ]
        silent = [replace(page, progress={}, attempts=()) for page in trials]
        for count in (1, 3):
            kept = best_trials("t", trials, labels, count)
            earned = best_trials("t", silent, labels, count)
            worst = max(scores[index] for index in kept if index in scores)
            assert kept == earned | {index for index in unfinished if scores[index] < worst}
            # With seeds, a lucky success of a losing setting may beat a seed of the winner.
            assert has_seeds or all(index in kept for index in scores if scores[index] < worst)


@pytest.mark.parametrize(
    ("output", "metrics", "expected"),
    [
        ("loss", "val/loss loss", "loss"),
        ("loss_val_min", "Loss/val Loss/train", "Loss/val"),
        ("loss_min", "loss loss_min", "loss_min"),
        ("loss", "fit/loss val_loss", "fit/loss"),
        ("loss", "fit/loss val/loss", ""),
    ],
)
def test_an_output_is_traced_to_its_metric(output: str, metrics: str, expected: str) -> None:
    assert source_metric(output, dict.fromkeys(metrics.split(), 1)) == expected


def test_a_best_setting_that_lost_trials_says_so() -> None:
    results = [
        (1, "succeeded"),
        (2, "succeeded"),
        (3, "succeeded"),
        (9, "succeeded"),
        (9, "failed"),
        ("nan", "succeeded"),
    ]
    trials = [trial(index, *result, lr=index // 3, seed=index % 3) for index, result in enumerate(results)]
    assert text_of(trials, MAXIMIZE).splitlines()[-4:] == [
        "lr MEAN STD COUNT OMITTED",
        "1 9 - 1 1 failed, 1 NaN",
        "0 2 1 3 -",
        "best setting: lr=1 (mean 9 of only 1 of its 3 trials)",
    ]


def test_which_names_are_averaged_over() -> None:
    trials = [trial(index, index, rep=index % 2, fold=index // 2) for index in range(4)]
    assert "x over fold:\nrep MEAN" in text_of(trials, MAXIMIZE)
    assert "x over rep:\nfold MEAN" in text_of(trials, MAXIMIZE | {"ffd-mean-over": "rep"})
    assert text_of(trials, MAXIMIZE | {"ffd-mean-over": "rep, fold"}).endswith("MEAN STD COUNT\n1.5 1.29099 4")
    assert "MEAN" not in text_of([trial(0, 1, lr=1), trial(1, 2, lr=2)], MAXIMIZE)
    unranked = text_of(trials, {})
    assert "rep MEAN STD COUNT\n0 1 1.41421 2\n1 2 " in unranked and "best" not in unranked


def test_huge_values_do_not_overflow_the_mean() -> None:
    trials = [trial(index, value, seed=index) for index, value in enumerate([1.7e308, 1.7e308, -1.7e308])]
    assert rank("t", trials, MAXIMIZE).settings[0].mean == pytest.approx(1.7e308 / 3)


class User(PageRunner):
    def ffd(self, line: str, code: int = 0) -> str:
        result = self._ffd(*shlex.split(line))
        assert result.returncode == code, result.stdout
        return result.stdout


@pytest.fixture
def user(tmp_path_factory):
    runner = User(tmp_path_factory.mktemp("rank"))
    yield runner
    runner.close()


@pytest.mark.full
@pytest.mark.process
def test_the_ranking_and_the_best_run_are_found_later(user: User) -> None:
    ffd = user.ffd
    (user.home / "work/t.sh").write_text(
        "case $1$2 in a?) x=4$2;; b1) x=90;; b2) x=-80;; c1) x=nan;; c2) echo ret 99; exit 1;; esac; echo ret $x"
    )
    metric = "--regex 'ret (?P<ret>\\S+)' --maximize ret"
    assert "not the name of a --sweep" in ffd("run --sweep a=1 --mean-over b -- echo {a}", code=2)
    ffd(f"run --name low {metric} -- echo ret 7")
    assert ffd("ls --sort ret -o name") == "low.1\n"
    summary = ffd(f"run --sweep lr=a,b,c --sweep rep=1,2 --mean-over rep {metric} -- sh t.sh {{lr}} {{rep}}", code=1)
    ffd(f"run --name high {metric} -- echo ret 91")
    ffd("run --name plain -- true")

    for text in (summary, ffd("describe t.1")):
        words = " ".join(text.split())
        assert "a 41.5 0.707107 2 - b 5 120.208 2 - c - - 0 1 failed, 1 NaN best setting: lr=a (mean 41.5)" in words
        assert "best trial: 2 (lr=b rep=1) to get its files: ffd cp 't.1/main[2]:.' ../t.1-2" in words
    described = json.loads(ffd("describe t.1 -o json"))["ranking"]
    assert described["trials"] == [2, 1, 0, 3] and described["settings"][0]["values"] == {"lr": "a"}
    assert "Trials" not in ffd("describe high.1")
    assert "add --desc" in ffd("items t.1 --sort ret")

    assert ffd("ls --sort ret -o name").split() == ["high.1", "t.1", "low.1", "plain.1"]
    assert ffd("ls --sort main.ret --asc -o name").split() == ["low.1", "t.1", "high.1", "plain.1"]
    header, *rows = (line.split() for line in ffd("ls --sort ret").splitlines())
    assert [row[header.index("main.ret")] for row in rows] == ["91.0", "41.5", "7.0", "-"]
    assert ["(mean)" in row for row in rows] == [False, True, False, False]
    listed = json.loads(ffd("ls --sort ret -o json"))
    assert [run["outputs"] for run in listed[:2]] == [{"main.ret": 91}, {"main.ret.best": 90, "main.ret.mean": 41.5}]
    assert "4 runs match; to list more than 3" in ffd("ls --sort ret -n 3")
    assert "more runs match" in ffd("ls -n 3") and "match" not in ffd("ls -n 4")
    assert "the runs have main.ret" in ffd("ls --sort loss", code=6)

    ffd(f"run --name steady {metric} -- echo ret 50")
    ffd("run --name steady --regex 'ret (?P<ret>.+)' -- echo ret 99")
    assert ffd("ls --sort ret -o name").split()[:4] == ["steady.2", "high.1", "steady.1", "t.1"]
    assert "steady.3 succeeded" in ffd("run --name steady --regex 'ret (?P<ret>.+)|(?P<_x>x)(?P<files>y)' -- echo no")
    assert "for lack of a number in main.ret: steady.3; --regex or" in ffd("ls --sort ret")


@pytest.mark.full
@pytest.mark.process
def test_describe_ranks_the_task_that_a_workflow_file_names(user: PageRunner) -> None:
    train = {"matrix": {"lr": [2, 1], "seed": [1, 3]}, "outputs": {"loss": "int"}}
    train["run"] = 'echo loss=${{ matrix.lr * matrix.seed }} > "$FFD_OUTPUT"'
    tasks = {"prepare": {"foreach": [1], "run": "true"}, "train": train}
    document = {"name": "w", "labels": {"ffd-minimize": "train.loss"}, "tasks": tasks}
    (user.home / "work/w.json").write_text(json.dumps(document))
    assert user._ffd("run", "w.json").returncode == 0
    assert "best setting: lr=1 (mean 2)\n  best trial: 2 (lr=1 seed=1)\n" in user._ffd("describe", "w").stdout
    (listed,) = json.loads(user._ffd("ls", "--outputs", "-o", "json").stdout)
    assert (listed["outputs"]["train.loss.best"], listed["outputs"]["train.loss.mean"]) == (1, 2)


@pytest.mark.full
@pytest.mark.process
def test_a_setting_that_usually_diverges_is_marked_in_every_metric(user: User) -> None:
    user._start(["daemon", "run"])
    (user.home / "work/u.sh").write_text(
        'mkdir "$HOME/alone" || exit 1; touch model.pt; sleep 0.1; rmdir "$HOME/alone"\n'
        "case $1$2 in hi1) echo 0.05 9;; hi2) echo nan 1;; lo?) echo 0.2 8;; *) echo 0.3 7;; esac"
    )
    sweep = "--sweep lr=hi,lo,=1+1 --sweep seed=1,2 --max-parallel 1 --regex '^(?P<v>\\S+) (?P<Acc>\\d)$' --minimize v"
    summary = user.ffd(f"run {sweep} -- sh u.sh {{lr}} {{seed}}")
    assert "best trial: 0" in summary and "lr=lo" not in summary.partition("u.1 succeeded")[2]
    assert "add --sweep" in user.ffd("run --max-parallel 2 -- true", code=2)
    writer = f"--tensorboard runs -- python3 {event_writer.__file__} runs/PPO_1"
    user.ffd(f"run --name unranked --sweep a=2,10 {writer} acc:1:{{a}}")
    user.ffd(f"run --name single {writer} acc:1:5")

    assert user.ffd("ls --sort acc --desc -o name").split() == ["unranked.1", "u.1", "single.1"]
    assert user.ffd("ls --sort acc -o name").split() == ["unranked.1", "single.1", "u.1"]
    assert "if higher is better, add --desc" in user.ffd("ls --sort acc")
    table = user.ffd("ls --outputs")
    assert "0.05 (mean of 1/2)" in table and "9.0 (mean of 1/2)" in table and "2 to 10" in table

    rows = list(csv.DictReader(user.ffd("items u.1 --sort v -o csv").splitlines()))
    assert [row["values.lr"] for row in rows] == ["hi", "lo", "lo", "'=1+1", "'=1+1", "hi"]
    assert (rows[0]["outputs.v"], rows[-1]["outputs.v"], rows[-1]["metrics.v"]) == ("0.05", "", "nan")
    assert "deleted the files of 2 trials" in user.ffd("rm --keep-best 1 u.1 --yes")
    user.ffd("cp u.1/main[3]:model.pt ../stable.pt")


@pytest.mark.full
@pytest.mark.process
def test_a_job_that_runs_in_place_records_its_commit(user: User) -> None:
    def git(line: str) -> str:
        return subprocess.check_output(["git", *line.split()], cwd=user.home / "work", text=True).strip()

    def recorded(key: str) -> str:
        user.ffd(f"submit --idempotency-key {key} -- true")
        return json.loads(user.ffd("get @latest -o json"))["code_commit"]

    user._start(["daemon", "run"])
    git("init -q")
    git("-c user.name=test -c user.email=test@example.com commit -q --allow-empty -m first")
    commit = git("rev-parse HEAD")
    assert recorded("a") == commit
    (user.home / "work/train.py").touch()
    assert recorded("a") == commit  # The key still names the first run.
    assert recorded("b") == f"{commit}-dirty"
    assert f"{commit} with uncommitted changes (at submission)" in user.ffd("describe @latest")
    (user.home / "work/.git/config").write_text("[broken")
    assert recorded("c") == ""


@pytest.mark.full
@pytest.mark.process
@pytest.mark.parametrize(("objective", "last"), [("loss", "0.1"), ("loss_min", "0.7")])
def test_keep_best_spares_a_better_model_that_timed_out(user: User, objective: str, last: str) -> None:
    user._start(["daemon", "run"])
    (user.home / "work/size.sh").write_text(
        f"echo $1 >model.pt; echo loss 0.$1; case $1 in 1) echo loss {last}; sleep 60;; 9) exit 1;; esac"
    )
    flags = f"--timeout 6s --sweep n=1,5,9 --regex 'loss (?P<loss>\\S+)' --minimize {objective}"
    assert "best trial: 1" in user.ffd(f"run {flags} -- sh size.sh {{n}}", code=1)
    spared, _, deleted = user.ffd("rm --keep-best 1 size.1 -y").partition("deletes the")
    assert f"main[0] failed n=1 {objective}=0.1 (so far)" in spared
    assert f"main[2] failed n=9 {objective}=0.9 (so far)" in deleted
    user.ffd("cp size.1/main[0]:model.pt ../best.pt")
    listing = user.ffd("rm --files size.1/main[0] -y")
    assert "0.1 (so far)" in listing and "deleted the files of 1 trial" in listing


@pytest.mark.full
@pytest.mark.process
def test_a_job_keeps_its_score_and_its_command(user: User) -> None:
    user._start(["daemon", "run"])
    metric = "--regex 'loss (?P<loss>\\S+)'"
    user.ffd(f"run --name short {metric} -- echo loss 0.5")
    user.ffd(f"run --name short {metric} -- echo loss nan")
    user.ffd(f"submit --name long {metric} -- sh -c 'echo loss 0.1; sleep 600'")
    eventually(lambda: "0.1 (so far)" in user.ffd("ls --sort loss"), what="the running job's loss")
    user.ffd("cancel long.1")
    user._ffd("wait", "long.1")
    user.ffd("set short.1 description=baseline")

    table = user.ffd("ls --sort loss")
    assert "beats the first row in main.loss: long.1 (0.1)" in table and "--regex" not in table
    assert "baseline: echo loss 0.5" in table
    assert [(run["outputs"], run["unranked_metrics"]) for run in json.loads(user.ffd("ls --sort loss -o json"))] == [
        ({"main.loss": 0.5}, {}),
        ({}, {"main.loss.last": 0.1}),
        ({}, {"main.loss.last": "nan"}),
    ]
    assert "0.1 (so far)" in user.ffd("ls --sort loss --name long")
    user.ffd("ls --sort loss --name long -o name", code=6)  # A script must not take it for the best result.
    assert "Description: baseline Command: echo loss 0.5" in " ".join(user.ffd("describe short.1").split())
    assert "main.loss=0.1 (so far)" in user.ffd("rm long.1 -y")
