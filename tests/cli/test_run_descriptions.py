"""Test how lists shorten commands and leave out repeated metrics."""

import random
from types import SimpleNamespace

import anyio
import pytest
from msgspec.structs import replace
from support.curves.metric_copies import CASES

from ffd.cli import output
from ffd.cli.viewing.show import REASONS_COUNT, fetch_pending_reasons, with_description, workflow_columns
from ffd.core.metric_names import distinct_metrics
from ffd.core.model import Cause
from ffd.core.pages import WorkflowPage
from ffd.display import terminal


@pytest.mark.parametrize(("items", "hidden"), CASES)
def test_only_the_single_source_of_a_metric_is_hidden(items, hidden):
    assert {name for item in items for name in item} - set(distinct_metrics(items)) == set(hidden)


def test_a_shortened_command_fits_and_is_printable():
    rng = random.Random(0)
    for _ in range(500):
        text = "".join(rng.choices(["python a.py ", " # ", "漢", "\x1b", "\n", "--lr 3"], k=rng.randrange(20)))
        columns = rng.randint(2, 60)
        short = terminal.fit_command(text, columns)
        assert terminal.width(short) <= columns and short.isprintable()


def test_a_narrow_terminal_shows_the_last_arguments_and_the_reason(monkeypatch):
    monkeypatch.setattr(terminal, "columns", lambda stream: 80)
    command = "python train.py --epochs 3 --batch-size 64 --lr 0.01 # in ~/mnist"
    page = WorkflowPage(
        id=1, handle="train.1", name="train", project="a", state="running", description=command, warning="NaN " * 30
    )
    row = output.table([page], with_description(workflow_columns(), [page], "table")).splitlines()[1]
    assert row.endswith("--lr 0.01") and "NaN" in row


def run_page(number, **fields):
    return WorkflowPage(id=number, handle=f"t.{number}", name="t", project="a", **{"state": "running", **fields})


def listed(pages):
    return output.table(pages, [each for each in with_description(workflow_columns(), pages, "table") if not each.wide])


@pytest.mark.parametrize("description", ["", "python t.py"])
def test_a_cut_reason_loses_its_place_first(monkeypatch, description):
    cause = Cause(kind="error", task="main", node="node-0000", exit_code=2, message="exit code 2: KeyError: 'lr'")
    page = run_page(1, state="failed", cause=cause, description=description)
    for width in (0, *range(80, 140)):
        monkeypatch.setattr(terminal, "columns", lambda stream, width=width: width)
        text = listed([page])
        assert "KeyError: 'lr'" in text, text
        assert "main on node-0000: exit code 2: " in text or 0 < width < 120, text


@pytest.mark.parametrize(("width", "owners", "is_shown"), [(80, "ab", True), (80, "aa", False), (0, "ab", True)])
def test_the_list_shows_owners_if_there_are_several(monkeypatch, width, owners, is_shown):
    monkeypatch.setattr(terminal, "columns", lambda stream: width)
    pages = [run_page(number, by=owner) for number, owner in enumerate(owners)]
    assert ("BY" in listed(pages).split()) == is_shown


def test_a_wide_terminal_and_a_pipe_get_the_same_list(monkeypatch):
    rng = random.Random(0)
    for _ in range(300):
        pages = []
        for number in range(rng.randint(1, 3)):
            fields = {name: rng.choice(["", "", "some text"]) for name in ("description", "warning")}
            pages.append(replace(run_page(number, by=rng.choice("ab"), **fields), project=rng.choice("ab")))
        monkeypatch.setattr(terminal, "columns", lambda stream: 0)
        in_pipe = listed(pages)
        monkeypatch.setattr(terminal, "columns", lambda stream: 500)
        assert listed(pages) == in_pipe


def test_reasons_are_fetched_together_and_the_other_runs_point_to_ffd_why():
    pages = [run_page(number, counts={"ready": 1}) for number in range(REASONS_COUNT + 1)]
    asked = []

    async def why(ref, brief):
        asked.append(ref)
        await anyio.lowlevel.checkpoint()
        return SimpleNamespace(headline=f"{len(asked)} calls were open")

    reasons = anyio.run(fetch_pending_reasons, SimpleNamespace(why=why), pages)
    assert reasons.pop(REASONS_COUNT) == "see ffd why"
    assert list(reasons.values()) == [f"{REASONS_COUNT} calls were open"] * REASONS_COUNT
