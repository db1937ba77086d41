"""The layout and the columns of the list of runs, with 40 mixed jobs, sweeps and pipelines."""

import json

import pytest
from support.waiting import eventually
from support.web import chromium, web_daemon

pytestmark = pytest.mark.server

COMMAND = (
    "python train.py --config configs/resnet50_imagenet.yaml --learning-rate 0.0003 --batch-size 256 --epochs 90 "
    "--warmup-epochs 5 --weight-decay 0.05 --data /datasets/imagenet-2012/train --output-dir checkpoints/resnet50"
)
FIXED_TITLES = ["Run", "State", "Started", "Took"]
TWO_LINES_PIXELS = 55


def producing(**outputs):
    types = {name: type(value).__name__ for name, value in outputs.items()}
    return {"run": "work", "outputs": types, "env": {"VIRTUAL_OUTPUTS": json.dumps(outputs)}}


def job(name, task, **fields):
    return {"name": name, "description": COMMAND, "tasks": {"main": task}, **fields}


def ten_runs(number):
    """Return ten workflows, each with the state in which it stays."""
    trials = {"matrix": {"lr": [1, 3], "seed": [1, 2, 3]}, "env": {"VIRTUAL_OUTPUTS": '{"ret": 41${{ matrix.lr }}.5}'}}
    sweep = job("ppo-search", producing(ret=0.0) | trials, labels={"ffd-maximize": "main.ret"})
    stages = {
        "prepare": producing(rows=1000 * number),
        "train": {"run": "work", "needs": ["prepare"], "artifacts": {"model": {"path": "model.pt"}}},
        "evaluate": producing(accuracy=0.9 + number / 70) | {"needs": ["train"]},
    }
    params = {name: f"s3://datasets/support-tickets/{name}/part-{number}" for name in ("corpus", "holdout", "vocab")}
    pipeline = {"name": "classifier", "description": "Retrain the ticket classifier", "params": params, "tasks": stages}
    approval = {"deploy": {"run": "work", "approve": ["user:writer"]}}
    on_all_gpus = {"run": "work", "resources": {"gpus": 4}, "env": {"VIRTUAL_DURATION": "1h"}}
    labels = {"team": "vision", "paper": "scaling", "data": "v2", "stage": "ablation", "precision": "bf16"}
    return [
        (job("resnet", producing(val_loss=number / 7)), "succeeded"),
        (pipeline | {"project": "support/nlp"}, "succeeded"),
        (job("resnet", {"run": "work", "env": {"VIRTUAL_EXIT": "1"}}), "failed"),
        (sweep, "succeeded"),
        (job("vit-large-patch16-384-ablation", producing(val_loss=number / 9), labels=labels), "succeeded"),
        ({"name": "release", "tasks": approval}, "running"),
        ({"name": "nightly-etl", "params": {"day": number}, "tasks": {"load": producing(rows=52_113)}}, "succeeded"),
        (job("resnet", producing(val_loss=number / 11)), "succeeded"),
        (job("pretrain", on_all_gpus), "running"),
        (
            job("finetune", {"run": "work", "foreach": [0, 0, 3600], "env": {"VIRTUAL_DURATION": "${{ item }}"}}),
            "running",
        ),
    ]


@pytest.fixture(scope="module")
def site():
    with web_daemon.running(pretend="1x4:H100") as daemon:
        states = {daemon.submit(document): state for number in range(1, 5) for document, state in ten_runs(number)}
        eventually(lambda: all(daemon.state(run) == state for run, state in states.items()), what="the runs' states")
        yield f"{daemon.url}/ui/#/runs"


def show(page, url, width=1400):
    page.set_viewport_size({"width": width, "height": 900})
    page.goto(url)
    page.locator("table.runs").wait_for()


def titles(page):
    return page.locator(".runs th:not(.select)").all_text_contents()


def scrolls_sideways(page):
    return page.locator("html, .scroll").evaluate_all("boxes => boxes.some(box => box.scrollWidth > box.clientWidth)")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("width", [1400, 800])
def test_twelve_runs_are_in_view_and_nothing_scrolls_sideways(site, page, width):
    show(page, site, width)
    page.locator(".reason.warn").first.wait_for()
    chromium.screenshot(page, str(width))
    rows = page.locator(".runs tbody tr").evaluate_all("rows => rows.map(row => row.getBoundingClientRect().toJSON())")
    assert len(rows) == 40
    assert sum(row["bottom"] <= 900 for row in rows) >= 12
    assert max(row["height"] for row in rows) <= TWO_LINES_PIXELS
    assert titles(page) == [*FIXED_TITLES, "Score", "Project"]
    assert not scrolls_sideways(page)


@pytest.mark.full
def test_cut_text_is_whole_on_hover_and_on_the_page_of_its_run(site, page):
    show(page, site)
    text = page.locator("tr", has_text="resnet.12").locator(".description")
    assert text.locator(".ending").text_content() == " --output-dir checkpoints/resnet50"
    assert text.locator(".beginning").evaluate("text => text.scrollWidth > text.clientWidth")
    assert text.get_attribute("title") == COMMAND
    page.get_by_role("link", name="resnet.12").click()
    assert COMMAND in page.locator(".subtitle").inner_text()


def test_each_run_shows_its_own_score_whose_name_sorts_the_list(site, page):
    show(page, site)
    for handle, score in {
        "ppo-search.1": ["413.5", "(mean)", "main.ret"],
        "classifier.1": ["0.914286", "evaluate.accuracy"],
        "resnet.12": ["0.363636", "main.val_loss"],
        "resnet.11": [],
    }.items():
        assert page.locator("tr", has_text=handle).locator(".score").inner_text().split() == score
    with chromium.next_view(page):
        page.get_by_role("link", name="main.val_loss").first.click()
    assert page.locator(".runs a.strong").first.inner_text() == "resnet.3"


def test_an_unsuccessful_pipeline_gets_no_score_from_an_earlier_task(page):
    def pipeline(**env):
        train = producing(auc=0.91) | {"needs": ["prep"]}
        train["env"] |= env
        return {"name": "w", "tasks": {"prep": producing(rows=500), "train": train}}

    trials = producing(loss=0.25) | {"foreach": [0, 1]}
    trials["env"]["VIRTUAL_EXIT"] = "${{ item }}"
    with web_daemon.running(pretend="1x4:H100") as daemon:
        states = {
            daemon.submit(pipeline()): "succeeded",
            daemon.submit(pipeline(VIRTUAL_EXIT="1")): "failed",
            daemon.submit(job("sweep", trials, fail_fast=False)): "failed",
        }
        eventually(lambda: all(daemon.state(run) == state for run, state in states.items()), what="the runs' states")
        show(page, f"{daemon.url}/ui/#/runs")
        for handle, names in {"w.1": ["train.auc"], "w.2": [], "sweep.1": ["main.loss"]}.items():
            assert page.locator("tr", has_text=handle).locator(".score a").all_text_contents() == names


@pytest.mark.full
def test_similar_runs_get_the_columns_that_fit_but_none_for_artifacts(site, page):
    show(page, f"{site}?name=classifier", 800)
    assert titles(page)[:5] == [*FIXED_TITLES, "evaluate.accuracy"]
    assert "corpus" not in titles(page)
    assert not scrolls_sideways(page)
    page.set_viewport_size({"width": 1480, "height": 900})
    page.locator("th", has_text="corpus").wait_for()
    assert "train.model" not in titles(page)
    assert not scrolls_sideways(page)


@pytest.mark.full
@pytest.mark.parametrize(
    ("query", "chosen"),
    [
        ("column=", []),
        ("column=outputs.train.model&column=params.day&column=params.vocab", ["train.model", "day", "vocab"]),
        ("sort=main.ret.best&order=asc&column=params.day", ["main.ret ↑", "day"]),
    ],
)
def test_a_link_keeps_its_columns_even_if_they_are_rare_or_do_not_fit(site, page, query, chosen):
    show(page, f"{site}?{query}", 800)
    assert titles(page) == [*FIXED_TITLES, *chosen, "Project"]
    page.get_by_text("Columns").click()
    page.get_by_label("score", exact=True).check()
    page.reload()
    page.locator("table.runs").wait_for()
    assert titles(page) == [*FIXED_TITLES, *chosen, "Score", "Project"]
