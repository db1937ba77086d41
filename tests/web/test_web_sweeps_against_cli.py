"""Compare the pages of sweeps, their curves and Compare with the command's JSON on the same daemon."""

import json
import math
import re
from pathlib import Path

import pytest
from support.web import web_daemon
from support.web.site import Site, click, facts, look

pytestmark = [pytest.mark.full, pytest.mark.server]

SEED = 12345678901234567  # A double rounds it to ...568.
LONG_VALUES = r"step 1 loss 1234567.125\nstep 2 loss 1234567.5\n"
METRICS = {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"}
MODEL = {"model": {"path": "$FFD_RUN_DIR/$FFD_ITEM/model.safetensors", "store": True}}
# The loss falls from 9 to `lr`, with the seed's last digit appended. `lr=nan` diverges, and `lr=0.05` then fails.
TRAIN = """
echo "step 1 loss 9"
case $LR in nan) echo "step 2 loss nan";; *) echo "step 2 loss $LR${SEED: -1}";; esac
mkdir -p "$(dirname "$FFD_ARTIFACT_model")" && echo "$LR $SEED" > "$FFD_ARTIFACT_model"
test $LR != 0.05
"""


def training(lr, seed):
    env = {"LR": lr, "SEED": seed}
    return {"run": TRAIN, "env": env, "metrics": METRICS, "outputs": {"loss": "float"}, "artifacts": MODEL}


def sweep(rates):
    task = training("${{ matrix.lr }}", "${{ matrix.seed }}")
    task |= {"matrix": {"lr": rates, "seed": [SEED, SEED + 1]}, "allow_failure": True}
    return {"name": "grid", "labels": {"ffd-minimize": "train.loss"}, "tasks": {"train": task}}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("XDG_CONFIG_HOME", str(tmp_path_factory.mktemp("config")))
        with web_daemon.running({"local": {"slot_count": 4}}, runtime="local", pretend="1x4:H100") as daemon:
            site = Site(daemon, tmp_path_factory.mktemp("project"))
            site.run(sweep(["0.3", "nan", "0.1", "0.05"]))
            site.run(sweep(["0.4", "0.2"]))
            fit = training("${{ params.lr }}", "1") | {"allow_failure": True}
            inner = {"name": "inner", "params": {"lr": "0"}, "tasks": {"fit": fit}}
            (site.directory / "inner.json").write_text(json.dumps(inner))
            trial = {"use": "./inner.json", "matrix": {"lr": ["0.3", "0.1", "0.05", "0.2"]}}
            trial["with"] = {"lr": "${{ matrix.lr }}"}
            site.run({"name": "nested", "labels": {"ffd-minimize": "trial.loss"}, "tasks": {"trial": trial}})
            yield site


def rows_of(page, table):
    """Return a table's rows as maps from a column's title to the text of its cell."""
    page.locator(f"table.{table}").wait_for()
    titles = page.locator(f"table.{table} th").all_text_contents()
    rows = page.locator(f"table.{table} tbody tr").all()
    return [dict(zip(titles, row.locator("td").all_text_contents(), strict=True)) for row in rows]


def check_curves(page, series):
    """Check that the chart of the loss has these series' points, and that its tooltip has their last values."""
    chart = page.locator(f".chart[data-points='{sum(len(each['steps']) for each in series)}']")
    chart.wait_for()
    chart.locator(".plot").focus()
    for _ in range(25):
        page.keyboard.press("ArrowRight")
    shown = {}
    for row in chart.locator(".tooltip div:has(b)").all():
        name = re.search(r"step 2 · (?:\S+/)?(\S+)", row.text_content())[1]
        shown[name] = row.locator("b").text_content().lower()
    assert shown == {each["ref"].partition("/")[2]: str(each["values"][-1]) for each in series}


def test_the_ranking_and_the_trials_are_those_of_the_command(site, page):
    ranking = site.json("describe", "grid.1")["ranking"]
    items = site.json("items", "grid.1/train")
    assert (ranking["trials"], ranking["diverged"]) == ([4, 5, 0, 1], {"2": "nan", "3": "nan"})

    site.open(page, "runs/grid.1")
    rows = rows_of(page, "items")
    order = [*ranking["trials"], *(each["item"] for each in ranking["incomplete"]), 2, 3]
    assert [row["Item"].removesuffix(" best") for row in rows] == [f"train[{item}]" for item in order]
    scores = {item: str(items[item]["outputs"]["loss"]) for item in ranking["trials"]}
    scores |= {each["item"]: f"{each['value']}(so far)" for each in ranking["incomplete"]} | {2: "nan", 3: "nan"}
    for item, row in zip(order, rows, strict=True):
        matrix = items[item]["values"]["matrix"]
        assert (row["lr"], row["seed"], row["loss"]) == (matrix["lr"], str(matrix["seed"]), scores[item])
        assert row["State"].endswith(items[item]["state"])

    for row, setting in zip(rows_of(page, "settings"), ranking["settings"], strict=True):
        assert (row["lr"], int(row["Trials"])) == (setting["values"]["lr"], setting["count"])
        for title, name in {"Mean over seed": "mean", "Std": "std"}.items():
            assert float(row[title] or 0) == pytest.approx(setting[name] or 0, rel=1e-5)
        assert row["Omitted"] == ", ".join(f"{count} {reason}" for reason, count in setting["omitted"].items())
    assert facts(page, "Ranking by loss, lowest first") == {
        "Best setting": f"lr=0.1 with mean loss {ranking['settings'][0]['mean']:.6g}",
        "Best trial": f"train[4] (lr=0.1, seed={SEED}) with loss {scores[4]}",
        "Incomplete": "train[6] has not succeeded, but is better with loss 0.057",
    }
    look(page, "sweep")

    site.open(page, "runs/grid.1/tasks/train?tab=curves")
    check_curves(page, site.json("metrics", "grid.1/train"))
    assert "× marks the start of NaN" in page.locator(".legend").inner_text()


def test_a_sweep_over_a_sub_workflow_has_its_counts_and_curves(site, page):
    items = site.json("items", "nested.1/trial")
    assert [item["state"] for item in items] == ["succeeded", "succeeded", "failed", "succeeded"]
    assert re.search(r"Items: +1 failed, 3 succeeded", site.ffd("describe", "nested.1/trial").stdout)
    site.open(page, "runs/nested.1/tasks/trial")
    order = [*site.json("describe", "nested.1")["ranking"]["trials"], 2]
    losses = [str(items[item]["outputs"].get("loss", "")) for item in order]
    assert [row["loss"] for row in rows_of(page, "items")] == losses == ["0.11", "0.21", "0.31", ""]
    assert "3 succeeded, 1 failed" in page.locator(".task .title").inner_text()
    assert page.locator("select[name=state] option").all_inner_texts() == ["any", "succeeded (3)", "failed (1)"]
    look(page, "nested")

    series = site.json("metrics", "nested.1/trial")
    assert series == site.json("metrics", "nested.1")
    assert [each["variables"] for each in series] == [item["values"]["matrix"] for item in items]
    for path, expected in {
        "runs/nested.1/tasks/trial?tab=curves": series,
        "runs/nested.1/tasks/trial?tab=curves&item=1": site.json("metrics", "nested.1/trial[1]"),
        "compare?run=nested.1/trial[1]&run=nested.1/trial[2]": series[1:3],
    }.items():
        site.open(page, path)
        check_curves(page, expected)
    assert [(row["lr"], row["trial.loss"]) for row in rows_of(page, "comparison")] == [("0.1", "0.11"), ("0.05", "")]
    look(page, "nested-compare")
    assert "has no item 4" in site.ffd("metrics", "nested.1/trial[4]").stderr


def test_trials_are_compared_with_all_digits_and_nan(site, page):
    site.open(page, "compare?" + "&".join(f"run=grid.1/train[{item}]" for item in (0, 1, 2, 6)))
    shown = [(row["seed"], row["train.loss"]) for row in rows_of(page, "comparison")]
    assert shown == [(str(SEED), "0.37"), (str(SEED + 1), "0.38"), (str(SEED), "nan"), (str(SEED), "0.057(so far)")]
    check_curves(page, [each for each in site.json("metrics", "grid.1") if each["item"] in (0, 1, 2, 6)])


def test_sweeps_are_compared_by_their_best_settings_although_one_run_is_missing(site, page):
    site.open(page, "compare?run=grid.1&run=9999&run=grid.2")
    first, missing, second = rows_of(page, "comparison")
    assert missing["Run"] == "9999" and "9999" in missing["State"]
    for row in (first, second):
        best = site.json("describe", row["Run"])["ranking"]["settings"][0]
        assert row["Best setting"] == f"lr={best['values']['lr']}"
        assert row["train.loss"] == f"{best['mean']:.6g}(mean)"
    page.locator(".chart[data-points='24']").wait_for()
    assert page.locator(".legend [title]").all_inner_texts() == ["grid.1 (8 curves)", "grid.2 (4 curves)"]
    page.get_by_role("heading", name="Differences from grid.1 to grid.2").wait_for()
    assert page.locator(".difference").count() == len(site.json("diff", "grid.1", "grid.2")["differences"])
    look(page, "compare-sweeps")


def test_one_line_jobs_are_compared_by_their_options(site, page):
    paths = [f"/data/{'long/' * 50}{end}.jsonl" for end in "abc"]
    for path, gpus in zip(paths, ("1", "2", "0.25"), strict=True):
        options = ["--name", "job", "--env", f"DATA={path}", "--env", "SAME=1", "--gpus", gpus]
        done = site.ffd("run", *options, "--regex", METRICS["regex"], "--", "printf", LONG_VALUES)
        assert done.returncode == 0, done.stderr
    site.open(page, "compare?run=job.1&run=job.2&run=job.3")
    rows = rows_of(page, "comparison")
    assert [(row["gpus"], row["env.DATA"]) for row in rows] == list(zip(("1", "2", "0.25"), paths, strict=True))
    assert "env.SAME" not in rows[0]
    page.locator(".chart[data-points='6']").wait_for()
    for text, end in zip(page.locator(".legend [title]").all_inner_texts(), "abc", strict=True):
        assert text.endswith(f"/{end}.jsonl")
    labels = page.locator(".plot text[text-anchor=end]")
    assert "1234567.2" in labels.all_text_contents()
    assert min(labels.evaluate_all("all => all.map((label) => label.getBBox().x)")) >= 0
    look(page, "compare-jobs")
    page.get_by_role("link", name="Diff with the first").last.click()
    page.get_by_role("heading", name="Differences from job.1 to job.3").wait_for()


@pytest.mark.parametrize("run", ["grid.2", "nested.1"])
def test_a_sweep_lists_and_saves_the_artifacts_of_the_command(site, page, tmp_path, run):
    listed = site.json("artifact", "ls", run)
    site.open(page, f"runs/{run}?tab=artifacts")
    rows = rows_of(page, "artifacts")
    assert [row["Location"] for row in rows] == [each["uri"] for each in listed] != []
    look(page, f"artifacts-{run}")
    for index, row in enumerate(rows):
        with page.expect_download() as download:
            click(page.locator(".artifacts tbody tr").nth(index), "Download")
        site.ffd("artifact", "get", f"{run}/{row['Task']}", "model", str(tmp_path / str(index)))
        assert download.value.suggested_filename == "model.safetensors"
        assert Path(download.value.path()).read_bytes() == (tmp_path / str(index)).read_bytes()


def test_no_variable_or_output_of_a_sweep_is_dropped(site, page):
    names = [f"v{number}" for number in range(9)]
    script = "".join(f'echo {name}_out={math.pi} >> "$FFD_OUTPUT"\n' for name in names)
    outputs = {f"{name}_out": "float" for name in names}
    path = f"/data/{'long/' * 50}"
    foreach = [dict.fromkeys(names, 1) | {"v8": path + end} for end in "ab"]
    site.run({"name": "wide", "tasks": {"t": {"foreach": foreach, "run": script, "outputs": outputs}}})
    site.open(page, "runs/wide.1")
    assert [row["v8"][-2:] for row in rows_of(page, "items")] == ["/a", "/b"]
    look(page, "wide")
    page.get_by_role("link", name="Show 1 more column").click()
    page.get_by_role("button", name="v8_out").wait_for()


def test_the_box_in_the_heading_keeps_the_runs_of_another_filter(site, page):
    other = site.json("get", "nested.1")["id"]
    site.open(page, f"runs?name=grid&run={other}")
    page.get_by_label("Select all rows of this page").check()
    page.get_by_role("button", name="Compare 3").wait_for()
    page.get_by_label("Select all rows of this page").uncheck()
    page.get_by_role("button", name="Compare 1").wait_for()
    assert page.url.endswith(f"run={other}")
