"""Test the `code` field, and what a snapshot means for cache keys and manual retries."""

import random
from typing import Any

import pytest

from ffd.api.submit.local_files import local_files
from ffd.compiler.source import compile_source
from ffd.core import events as ev
from ffd.core.commands import Approve, Done, Retry
from ffd.core.model import AttemptId
from ffd.core.spec import Code
from ffd.core.state.apply import State
from ffd.errors import Refusal
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster
from ffd.views.why import explain
from ffd.views.workflows import retry_preview

FAILS, SUCCEEDS = Behaviour(exit_code=1), Behaviour()
TASK = "tasks: {t: {run: a}}"

# ------------------------------------------------------------------------------------------------------------ the field


def messages(text: str, **documents: str) -> list[str]:
    files = {f"{name.replace('_', '/')}.yaml": content.encode() for name, content in documents.items()}
    compiled = compile_source(text.encode(), "main.yaml", documents=files)
    return [f"error: {fault.message}" for fault in compiled.faults] + [fault.message for fault in compiled.warnings]


def test_short_and_long_form() -> None:
    assert from_yaml(f"code: ./src/\n{TASK}").code == Code("src")
    assert from_yaml(f"code: {{exclude: [data/], include: [.env]}}\n{TASK}").code == Code(".", ("data/",), (".env",))


@pytest.mark.parametrize(
    "value", ["/srv/project", "~/p", '""', '"${{ params.p }}"', "true", "{exclude: [../x]}", "{include: ['!x']}"]
)
def test_invalid_values(value: str) -> None:
    (message,) = messages(f"params: {{p: x}}\ncode: {value}\n{TASK}")
    assert message.startswith("error: ")


def test_subworkflow_shares_the_snapshot_of_the_main_file() -> None:
    main = "tasks: {s: {use: steps/train.yaml}}"
    assert messages(f"code: .\n{main}", steps_train=f"code: ..\n{TASK}") == []
    assert messages(f"code: .\n{main}", steps_train=f"code: .\n{TASK}")[0].startswith("error: this sub-workflow's")
    assert "have no effect" in messages(f"code: .\n{main}", steps_train=f"code: {{path: .., exclude: [x]}}\n{TASK}")[0]
    assert "has no effect" in messages(main, steps_train=f"code: ..\n{TASK}")[0]
    assert from_yaml(f"tasks: {{s: {{use: {{code: ., {TASK}}}}}}}").code is None


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ("run: python train.py --lr 1", "train.py"),
        ("run: 'set -e; A=1 python3 -u src/a.py'", "src/a.py"),
        ("run: torchrun --nproc-per-node 8 train.py", "train.py"),
        ("command: [./run.sh]", "./run.sh"),
        ("run: bash run.sh, image: 'python:3.12'", "run.sh"),
        ("run: python -m digits.train", "digits"),
        ("call: 'digits.train:fit'", "digits"),
        ("run: python -m http.server", ""),
        ("run: echo python train.py", ""),
        ("run: python /opt/train.py", ""),
        ("run: python $HOME/train.py", ""),
        ("run: python train.py, files: {train.py: pass}", ""),
        ("run: python train.py, workdir: /srv/project", ""),
        ("run: python train.py, image: example.com/team/trainer", ""),
        ("run: 'cd /srv && python train.py'", ""),
        ("run: 'echo pass > train.py; python train.py'", ""),
    ],
)
def test_guess_of_local_files(fields: str, expected: str) -> None:
    found = local_files(from_yaml(f"tasks: {{t: {{{fields}}}}}"), runs_images=True)
    assert [warning.split()[3].rstrip(",") for warning in found.warnings] + list(found.modules) == expected.split()


# ------------------------------------------------------------------------------------------------------ cache and retry


def snapshot(tree: str, archive: str = "", **files: str) -> dict[str, Any]:
    return {"code": archive or f"archive of {tree}", "file_digests": {".": tree, **files}}


def ran(cluster: Cluster, command: Any) -> list[str] | Refusal:
    """Send a command, run the workflow across a restart, and return the tasks that ran, or the refusal."""
    before = len(cluster.of(ev.ItemAdmitted))
    (answer,) = cluster.send(command)
    if isinstance(answer, Refusal):
        return answer
    cluster.restart()
    cluster.run()
    return sorted(event.attempt.task for event in cluster.of(ev.ItemAdmitted)[before:])


def test_cache_key_has_the_snapshot_unless_the_task_narrows_it() -> None:
    spec = from_yaml(
        "tasks: {all: {run: a, cache: true}, some: {run: a, cache: {files: [f]}}, own: {run: a, cache: {key: [k]}}}"
    )
    cluster = Cluster(nodes(), {})
    assert ran(cluster, submit(spec, **snapshot("v1", f="f1"))) == ["all", "own", "some"]
    assert ran(cluster, submit(spec, **snapshot("v1", "with another workflow file", f="f1"))) == []
    assert ran(cluster, submit(spec, **snapshot("v2", f="f1"))) == ["all"]
    assert ran(cluster, submit(spec, **snapshot("v3", f="f2"))) == ["all", "some"]
    assert ran(cluster, submit(spec, file_digests={"f": "f2"})) == ["all", "some"]


CHAIN = "tasks: {a: {run: a, cache: true}, b: {run: b, needs: [a], cache: true}}"


def test_retry_asks_before_it_keeps_results_of_an_older_snapshot() -> None:
    cluster, spec = Cluster(nodes(), {"b": FAILS}), from_yaml(CHAIN)
    ran(cluster, submit(spec, **snapshot("v1")))
    assert ran(cluster, Retry(workflow=1, file_digests={".": "v1"})) == ["b"]
    assert ran(cluster, Retry(workflow=1, mended=spec, **snapshot("v1", "with another workflow file"))) == ["b"]

    update = Retry(workflow=1, mended=spec, **snapshot("v2"))
    assert retry_preview(State.load(cluster.ledger.rows_of(1)).workflows[1], update).older_code == ("a",)
    assert "keep results of a that older code made" in ran(cluster, update).message
    assert ran(cluster, Retry(workflow=1, mended=spec, may_lose=True, **snapshot("v2"))) == ["b"]
    assert ran(cluster, Retry(workflow=1, file_digests={".": "v2"})) == ["b"]
    assert State.load(cluster.ledger.rows_of(1)).workflows[1].row.code == "archive of v2"


@pytest.mark.parametrize("has_code", [False, True])
def test_why_says_that_a_retry_runs_the_submitted_code(has_code: bool) -> None:
    cluster = Cluster(nodes(), {"b": FAILS})
    ran(cluster, submit(from_yaml(CHAIN), **(snapshot("v1") if has_code else {})))
    answer = explain(State.load(cluster.ledger.rows_of(1)), 1, "b", 0, cluster.now_ms)
    assert (", with the submitted code: ffd retry" in str(answer)) == has_code


def test_rerunning_the_older_task_makes_results_cacheable_again() -> None:
    script = {"b": FAILS}
    cluster, spec = Cluster(nodes(), lambda attempt, rank: script.get(attempt.task, SUCCEEDS)), from_yaml(CHAIN)
    ran(cluster, submit(spec, **snapshot("v1")))
    script.clear()
    assert ran(cluster, Retry(workflow=1, mended=spec, may_lose=True, **snapshot("v2"))) == ["b"]
    assert [event.attempt.task for event in cluster.of(ev.ResultKept)] == ["a"]
    assert ran(cluster, Retry(workflow=1, task="a", may_lose=True, file_digests={".": "v2"})) == ["a", "b"]
    assert ran(cluster, submit(spec, **snapshot("v2"))) == []


def test_a_new_snapshot_needs_a_new_approval() -> None:
    spec = from_yaml("tasks: {review: {run: a, approve: ['user:lead']}, deploy: {run: b, needs: [review]}}")
    cluster = Cluster(nodes(), {"deploy": FAILS})
    ran(cluster, submit(spec, **snapshot("v1")))
    assert ran(cluster, Approve(workflow=1, task="review", by="lead")) == ["deploy", "review"]
    assert ran(cluster, Retry(workflow=1, mended=spec, may_lose=True, **snapshot("v2"))) == []
    assert ran(cluster, Approve(workflow=1, task="review", by="lead")) == ["deploy", "review"]


@pytest.mark.ci_cases(9)
@pytest.mark.slow
@pytest.mark.parametrize("seed", range(40))
def test_results_of_an_older_snapshot_never_reach_a_new_submission(seed: int) -> None:
    """Each task outputs the oldest version that contributed to it. `cache.files` covers the file that changes."""
    rng, names = random.Random(seed), [f"t{index}" for index in range(6)]
    needs = {name: [other for other in names[:index] if rng.random() < 0.4] for index, name in enumerate(names)}
    caches = {name: rng.choice(["false", "true", "true", "{key: [k], files: [f]}"]) for name in names}
    lines = {
        name: f"{name}: {{run: a, needs: {needs[name]}, cache: {caches[name]}, foreach: [1, 2], outputs: {{v: int}}}}"
        for name in names
    }
    version, failure_rate = 1, 0.2

    def behave(attempt: AttemptId, rank: int) -> Behaviour:
        tasks = cluster.state.workflows[attempt.workflow].tasks
        inputs = [item.outputs["v"] for need in needs[attempt.task] for item in tasks[need].items]
        return FAILS if rng.random() < failure_rate else Behaviour(outputs={"v": min([version, *inputs])})

    def spec(count: int) -> Any:
        return from_yaml(f"fail_fast: false\ntasks: {{{', '.join(lines[name] for name in names[:count])}}}")

    cluster = Cluster(nodes(), behave)
    ran(cluster, submit(spec(4), **snapshot("v1", f="1")))
    for count in (5, 6):
        version += rng.random() < 0.8
        failure_rate -= 0.1
        update = Retry(workflow=1, mended=spec(count), may_lose=True, **snapshot(f"v{version}", f=str(version)))
        assert isinstance(cluster.send(update)[0], Done)
        cluster.run()
    ran(cluster, submit(spec(6), **snapshot(f"v{version}", f=str(version))))
    tasks = State.load(cluster.ledger.rows_of(2)).workflows[2].tasks
    assert {item.outputs["v"] for task in tasks.values() for item in task.items} == {version}


@pytest.mark.parametrize("commit", ["", "a" * 40, "a" * 40 + "-dirty"])
def test_task_gets_the_commit_of_its_snapshot(commit: str) -> None:
    cluster = Cluster(nodes(1))
    cluster.send(submit(from_yaml(f"code: .\n{TASK}"), code="c" * 64, code_commit=commit))
    cluster.run()
    (launch,) = cluster.launch_requests.values()
    assert launch.env.get("FFD_CODE_COMMIT") == (commit or None)
