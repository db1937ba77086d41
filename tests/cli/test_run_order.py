"""Test how `ffd ls --sort` finds, merges and orders runs."""

import random
from typing import Any

import anyio
import pytest

from ffd.cli.viewing import compare
from ffd.core.pages import WorkflowPage
from ffd.errors import Refusal
from ffd.protocol.ranking import run_order


def run(number: int, outputs: dict[str, Any], **labels: str) -> WorkflowPage:
    labels = {f"ffd-{name}": value for name, value in labels.items()}
    return WorkflowPage(
        id=number, handle=f"w.{number}", name="w", project="p", state="succeeded", outputs=outputs, labels=labels
    )


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("is_descending", [False, True])
def test_jobs_and_sweeps_are_sorted_together_and_runs_without_a_number_come_last(seed: int, is_descending: bool):
    rng = random.Random(seed)
    numbers, pages = {}, []
    for number in range(40):
        value = rng.choice([rng.randint(-3, 3), rng.uniform(-3, 3)])
        if rng.random() < 0.7:
            numbers[number] = value
            outputs = rng.choice([{"t.x": value}, {"t.x.best": value}, {"t.x.best": value, "t.x": [value, 9]}])
        else:
            outputs = rng.choice([{}, {"t.x": "nan"}, {"t.x": True}, {"t.x": [1]}, {"t.x": None}, {"u.x": 1}])
        pages.append(run(number, outputs))
    expected = sorted(numbers, key=numbers.__getitem__, reverse=is_descending)
    expected += [number for number in range(40) if number not in numbers]
    assert [page.id for page in run_order.sort_runs(pages, "t.x", is_descending)] == expected


def test_the_table_has_one_column_and_csv_keeps_both_keys() -> None:
    pages = [run(2, {"t.x.best": 3, "t.x": [1, 3], "pick.best": 1}), run(1, {"t.x": 2})]
    columns = compare.columns(pages, has_params=False, is_wide=False)
    assert {each.title: list(map(each.text, pages)) for each in columns} == {"t.x": ["3", "2"], "pick.best": ["1", ""]}
    assert '"outputs.t.x.best","outputs.t.x"' in compare.to_csv(pages, has_params=False)


def test_a_column_is_found_by_any_name_that_is_not_ambiguous() -> None:
    pages = [run(1, {"a.loss_test.best": 1, "a.n": 1, "b.n": 2, "a.text": "x"}), run(2, {}, maximize="c.late")]
    for name in ("loss_test", "Loss/test", "a.loss_test", "a.loss_test.best"):
        assert run_order.find_column(pages, name, print) == "a.loss_test"
    assert run_order.find_column(pages, "late", print) == "c.late"
    for name, hint in [("n", "choose one of a.n, b.n"), ("text", "the runs have a.loss_test, a.n, b.n, c.late;")]:
        with pytest.raises(Refusal) as refusal:
            run_order.find_column(pages, name, print)
        assert hint in refusal.value.hint


def test_a_metric_does_not_make_the_name_of_an_output_ambiguous(capsys: pytest.CaptureFixture[str]) -> None:
    assert run_order.find_column([run(1, {"train.loss.last": 1, "test.loss": 2})], "loss", print) == "test.loss"
    assert "also have train.loss" in capsys.readouterr().out


def test_the_newest_run_that_ranks_by_the_column_decides_the_order(capsys: pytest.CaptureFixture[str]) -> None:
    pages = [run(4, {}), run(3, {}, minimize="t.y"), run(2, {}, maximize="t.x"), run(1, {}, minimize="t.x")]
    assert [run_order.is_highest_best(pages[:3], column, print, "") for column in ("t.x", "t.y", "t.z")] == [
        True,
        False,
        False,
    ]
    assert not capsys.readouterr().out
    assert run_order.is_highest_best(pages, "t.x", print, "")
    assert "some runs minimize t.x and others maximize it" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("stored", "archived", "expected", "is_cut"),
    [
        ([5, 2], [3, 2], [5, 3, 2], False),  # 2 was archived between the two requests
        ([5, 1], [4, 3], [5, 4, 3], True),
        ([5, 4, 3, 2, 1], None, [5, 4, 3], True),
    ],
)
def test_the_limit_covers_the_store_and_the_archive(monkeypatch, capsys, stored, archived, expected, is_cut) -> None:
    async def fetch(count: int, is_archive: bool) -> list[WorkflowPage]:
        if is_archive and archived is None:
            raise Refusal("this daemon has no archive", code="unsupported")
        return [run(number, {}) for number in (archived if is_archive else stored)[:count]]

    monkeypatch.setattr(run_order, "MAX_SORTED_RUNS", 3)
    assert [page.id for page in anyio.run(run_order.fetch_candidates, fetch, False, print)] == expected
    assert ("only the newest 3 matching" in capsys.readouterr().out) == is_cut
