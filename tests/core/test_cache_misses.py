"""A cache miss is explained by naming what differs from the item's latest cached result."""

import json
from typing import Any

import msgspec
import pytest

from ffd.core import events as ev
from ffd.core.cache.misses import MISSES_COUNT, NOTED_ITEMS_COUNT
from ffd.core.commands import Retry
from ffd.core.model import AttemptId
from ffd.core.reports import InputsRead
from ffd.core.state.apply import State
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.explain.cache_misses import SHOWN_COUNT, UNCACHEABLE, miss_lines

# What the explanation names -> the task's fields, in which VALUE changes between two runs.
CHANGES = {
    "the field `run`": "run: VALUE",
    "the field `command`": "command: [a, VALUE]",
    "the field `call`": "call: 'm:VALUE'",
    "the field `image`": "run: a, image: VALUE",
    "the field `secrets`": "run: a, secrets: {K: VALUE}",
    "the field `workdir`": "run: a, workdir: /VALUE",
    "the field `checkpoint.path`": "run: a, checkpoint: {path: /VALUE}",
    "the argument `b`": "call: 'm:f', with: {a: 1, b: VALUE}",
    "the variable B": "run: a, env: {A: a, B: VALUE}",
    "the variable C": "roles: {one: {run: a}, two: {run: a, env: {C: VALUE}}}",
    "the field `metrics.tensorboard`": "run: a, metrics: {tensorboard: VALUE}",
    "the field `metrics.regex`": "run: a, metrics: {regex: 'VALUE (?P<loss>.+)'}",
    "the inline file f": "run: a, files: {f: VALUE}",
    "the item's value": "run: a, foreach: [VALUE]",
    "`cache.version`": "run: a, cache: {version: VALUE}",
    "`cache.key`": "run: VALUE, cache: {key: [VALUE]}",
}


@pytest.fixture
def cluster() -> Cluster:
    return Cluster(nodes(2), lambda attempt, rank: Behaviour())


def start(cluster: Cluster, fields: str, before: str = "", params: dict[str, Any] | None = None, **more: Any) -> None:
    cache = "" if "cache:" in fields else "cache: true, "
    spec = from_yaml(f"params: {{p: 1}}\ntasks:\n  {before}\n  t: {{{cache}{fields}}}\n")
    cluster.send(submit(spec, params, **more))


def run(cluster: Cluster, fields: str, before: str = "", params: dict[str, Any] | None = None, **more: Any) -> str:
    """Run a workflow with the cached task `t`, and return the explanation that the stored rows give."""
    start(cluster, fields, before, params, **more)
    cluster.run()
    assert cluster.ledger.compare(cluster.state) == []
    number = len(cluster.of(ev.WorkflowEnded))
    live = State.load(cluster.ledger.rows_of(number)).workflows[number]
    return "\n".join(line.text for line in miss_lines(live, "t", -1))


@pytest.mark.parametrize("label", CHANGES)
def test_only_the_changed_part_is_named_and_its_value_is_not_stored(cluster: Cluster, label: str) -> None:
    run(cluster, CHANGES[label].replace("VALUE", "hunter2"))
    text = run(cluster, CHANGES[label].replace("VALUE", "hunter3"))
    assert text.partition(": ")[2] == f"{label} changed since demo.1"
    assert not any(b"hunter" in row for _, row in cluster.state.result_cache)


def test_a_change_of_inherit_env_is_named_as_a_field(cluster: Cluster) -> None:
    run(cluster, "run: a")
    assert run(cluster, "run: a, inherit_env: false").endswith(": the field `inherit_env` changed since demo.1")


def test_a_hit_has_no_explanation_and_a_miss_is_compared_with_the_latest_result(cluster: Cluster) -> None:
    fields = 'run: "a ${{ params.p }}"'
    assert run(cluster, fields) == "cache miss: there was no earlier result to compare it with"
    assert run(cluster, fields) == ""
    run(cluster, fields, params={"p": 2})
    assert run(cluster, fields, params={"p": 3}) == "cache miss for t: the value of `params.p` changed since demo.3"


def test_an_upstream_task_that_ran_again_is_named(cluster: Cluster) -> None:
    texts = [run(cluster, "run: a, needs: [u]", f"u: {{run: {word}, cache: true}}") for word in "ab"]
    assert texts[1] == "cache miss for t: the result of u changed since demo.1"


def test_a_listed_file_and_the_directory_are_named(cluster: Cluster) -> None:
    fields = "run: a, cache: {files: [a.py, b.py]}"
    run(cluster, fields, file_digests={"a.py": "1", "b.py": "1"}, base_dir="/a")
    text = run(cluster, fields, file_digests={"a.py": "1", "b.py": "2"}, base_dir="/b")
    assert text.endswith(": the directory of the submission, the file b.py changed since demo.1")


def test_a_parameter_that_the_program_reads_through_the_sdk_is_named(cluster: Cluster) -> None:
    start(cluster, "run: a")
    cluster.send(InputsRead(AttemptId(1, "t", 0, 1)))
    cluster.run()
    assert run(cluster, "run: a", params={"p": 2}).endswith(": the parameter `p` changed since demo.1")


def test_other_reasons_for_running_are_told_apart(cluster: Cluster) -> None:
    run(cluster, "run: a")
    cluster.run(5_000)
    assert run(cluster, "run: a, cache: {ttl: 1s}").endswith(": the result of demo.1/t is older than `cache.ttl`")
    assert run(cluster, "run: a", no_cache=True).endswith("submitted with --no-cache")
    assert run(cluster, "run: a, cache: {files: [unread.py]}").endswith(UNCACHEABLE)


def test_another_project_is_not_compared(cluster: Cluster) -> None:
    run(cluster, "run: a", project="one")
    assert "no earlier result" in run(cluster, "run: b", project="two")


def test_what_is_stored_is_bounded(cluster: Cluster) -> None:
    arguments = {f"{'a' * 50}{index}": 0 for index in range(200)}
    items = list(range(NOTED_ITEMS_COUNT + 5))
    for last in (1, 2):
        text = run(cluster, f"call: 'm:f', foreach: {items}, with: {json.dumps(arguments | {'z': last})}")
    assert text.endswith(": one of its other argument entries changed since demo.1")
    assert len(cluster.of(ev.CacheMissed)) == MISSES_COUNT
    noted = [event.parts for event in cluster.of(ev.ResultKept) if event.parts]
    assert len(noted) == 2 * NOTED_ITEMS_COUNT
    assert max(len(msgspec.msgpack.encode(parts)) for parts in noted) < 2_500


@pytest.mark.parametrize(("item", "copies"), [(-1, "t_0__fit, t_1__fit"), (1, "t_1__fit")])
def test_a_sub_workflow_and_its_item_explain_the_misses_of_their_tasks(
    cluster: Cluster, item: int, copies: str
) -> None:
    for command in ("old", "new"):
        fit = f"{{cache: true, run: {command}}}"
        cluster.send(submit(from_yaml(f"tasks: {{x: {fit}, t: {{foreach: [1, 2], use: {{tasks: {{fit: {fit}}}}}}}}}")))
        cluster.run()
    (line,) = miss_lines(State.load(cluster.ledger.rows_of(2)).workflows[2], "t", item)
    assert line.text == f"cache miss for {copies}: the field `run` changed since demo.1"


def test_a_workflow_names_the_tasks_whose_reasons_it_leaves_out(cluster: Cluster) -> None:
    for value in "ab":
        others = [f"u{number}: {{run: a, cache: true, env: {{V{number}: {value}}}}}" for number in range(SHOWN_COUNT)]
        run(cluster, f"run: {value}", "\n  ".join(others))
    lines = miss_lines(State.load(cluster.ledger.rows_of(2)).workflows[2], "", -1)
    assert len(lines) == SHOWN_COUNT + 1
    assert lines[-1].text.startswith("cache miss for t: run `ffd why`")


@pytest.mark.parametrize("fan_out", ["", ", foreach: [1, 2]"])
def test_a_retry_that_names_a_task_runs_it_and_replaces_its_cached_result(cluster: Cluster, fan_out: str) -> None:
    upstream = f"prep: {{run: a, cache: true{fan_out}}}"
    run(cluster, "run: a, needs: [prep]", upstream)
    first_count = len(cluster.of(ev.ItemAdmitted))
    cluster.send(Retry(workflow=1, rows=cluster.ledger.rows_of(1), task="prep", may_lose=True))
    cluster.restart()
    cluster.run()
    assert len(cluster.of(ev.ItemAdmitted)) == 2 * first_count
    assert cluster.ledger.compare(cluster.state) == []
    retried = State.load(cluster.ledger.rows_of(1)).workflows[1]
    assert miss_lines(retried, "prep", -1)[0].text == "cache miss: a retry named it"

    start(cluster, "run: a, needs: [prep]", upstream)
    cluster.run()
    assert [event.result.origin.attempt for event in cluster.of(ev.ItemEnded) if event.result] == [2] * first_count
