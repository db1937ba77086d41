"""Tests for how `ffd items` and `ffd describe` list the results of a sweep."""

import json

import pytest

from ffd.cli import output
from ffd.cli.viewing.items import columns, sort_items
from ffd.core.pages import ItemPage, TaskPage, WorkflowPage


def item(index, state="succeeded", **fields):
    return ItemPage(workflow="w.1", task="t", item=index, state=state, **fields)


@pytest.mark.parametrize("descending", [False, True])
@pytest.mark.parametrize(
    "bad",
    [
        {"progress": {"loss": 0.01}},
        {"progress": {"loss": 99.0}, "state": "failed"},
        {"progress": {"loss": "nan"}, "state": "running"},
        {"outputs": {"loss": "nan"}},
        {"outputs": {"loss": "-inf"}},
    ],
)
def test_a_bad_trial_sorts_last(bad, descending) -> None:
    pages = [item(0, **bad), item(1, outputs={"loss": 10.0}), item(2, "running", progress={"loss": 9.0})]
    assert [page.item for page in sort_items(pages, "loss", descending)] == ([1, 2, 0] if descending else [2, 1, 0])


def test_outputs_are_abbreviated_unless_the_table_is_wide() -> None:
    outputs = {"loss": 0.1 + 0.2, "model": {"uri": "/data/run/model.bin", "size": 3}}
    pages = [item(0, outputs=outputs, values={"matrix": {"lr": 0.12345678}})]
    short, wide = (output.table(pages, columns(pages, is_wide)).split() for is_wide in (False, True))
    assert {"0.12345678", "0.3", "model.bin"} <= set(short)
    assert {"0.12345678", "0.30000000000000004", "/data/run/model.bin"} <= set(wide)


def test_stored_artifact_is_abbreviated_unless_the_table_is_wide() -> None:
    uri = f"ffd://default/{'ab' * 32}"
    pages = [item(0, outputs={"model": {"uri": uri, "size": 5200, "sha256": "c" * 64}})]
    short, wide = (output.table(pages, columns(pages, is_wide)).split() for is_wide in (False, True))
    assert "ab" * 6 in short and "ab" * 32 not in short
    assert uri in wide


def test_describe_lists_all_items_in_json(ffd, network):
    network.workflows = [WorkflowPage(id=42, handle="llm.42", name="llm", project="p", state="running")]
    network.task_pages["llm.42"] = [TaskPage(workflow="llm.42", name="eval", state="running", fanout=True)]
    items = [ItemPage(workflow="llm.42", task="eval", item=index, state="queued") for index in range(1_001)]
    network.item_pages["llm.42", "eval"] = items
    assert len(json.loads(ffd("describe", "llm.42/eval", "-o", "json").stdout)["items"]) == len(items)
