"""Test the evidence that raises a doubt at a submission and at a replica's exit, and the healthy cases beside it."""

import os

import pytest

from ffd.core import reports
from ffd.core.commands import Restart, Restarted, Retry
from ffd.core.events import AttemptLaunching, DoubtRaised
from ffd.core.model import AttemptId
from ffd.plugins.runtime.wrapper_report import parse_artifacts
from ffd.portable.report_lines import PREDATES
from ffd.runner.replaced_link import _has_newer_file
from ffd.testing.builders import from_yaml, nodes, submit
from ffd.testing.cluster import Behaviour, Cluster

pytestmark = pytest.mark.safety

LONG = {"t": Behaviour(run_ms=10**9), "hold": Behaviour(run_ms=10**9)}


def kinds(cluster: Cluster, workflow: int) -> list[str]:
    return [doubt.kind for doubt in cluster.state.workflows[workflow].row.doubts]


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"outputs": (("loss", "1"),)}, {"outputs": (("loss", "2"),)}, []),
        ({"outputs": (("loss", "1"),)}, {}, []),
        ({}, {"outputs": (("loss", "2"),)}, []),
        ({"outputs": (("host", "a"),)}, {"outputs": (("host", "b"),)}, []),
        ({}, {"edited_files": ("train.py",)}, ["edited_file"]),
    ],
)
def test_the_exits_of_a_gang(first, second, expected):
    cluster = Cluster(nodes(), LONG)
    cluster.send(submit(from_yaml("tasks: {t: {run: a, gang: 2, outputs: {loss: float}}, hold: {run: b}}")))
    cluster.run(for_ms=500)
    for rank, fields in enumerate((first, second)):
        cluster.send(reports.ReplicaExited(AttemptId(1, "t", 0, 1), rank, 0, **fields))
    assert cluster.state.workflows[1].tasks["t"].row.state == "succeeded"
    assert kinds(cluster, 1) == expected


@pytest.mark.parametrize(
    ("marker", "is_doubted"),
    [
        *((marker, True) for marker in (PREDATES, "+left", "+clash", "+skipped", "+dropped")),
        *((marker, False) for marker in ("+together", "+edited", "+partial", "+others")),
    ],
)
def test_only_warnings_about_an_artifacts_content_last(marker, is_doubted):
    parsed = parse_artifacts(f"FFD_ARTIFACT_m=1 {'a' * 64} /m\nFFD_ARTIFACT_m={marker} - /m\n".encode())
    assert [doubt.kind for doubt in parsed.doubts] == (["artifact"] if is_doubted else [])


@pytest.mark.parametrize("offset_s", [-5, 5])
def test_a_copied_checkpoint_link_is_doubted_only_after_a_later_save(tmp_path, offset_s):
    (tmp_path / "saves").mkdir()
    (tmp_path / "saves/model.pt").touch()
    (tmp_path / "best").symlink_to(tmp_path / "saves")
    saved_s = os.lstat(tmp_path / "best").st_ctime + offset_s
    os.utime(tmp_path / "saves/model.pt", (saved_s, saved_s))
    assert _has_newer_file(str(tmp_path / "best")) == (offset_s > 0)


@pytest.mark.parametrize(
    ("fields", "quote"),
    [
        ("run: bash train.sh", "KeyError"),
        ("run: python train.py || true", "KeyError"),
        ("run: python launch.py train.py", "KeyError"),
        ("run: bash train.sh, secrets: {TOKEN: a/b}", "see its log"),
        ("run: bash train.sh, accept_doubts: [uncaught_exception]", ""),
        ("run: python -u train.py --lr 1", ""),
        ("command: [python3, -m, pkg.train]", ""),
    ],
)
def test_an_exception_before_exit_code_0(fields, quote):
    cluster = Cluster(nodes(), LONG)
    cluster.send(submit(from_yaml(f"tasks: {{t: {{{fields}}}, hold: {{run: b}}}}")))
    cluster.run(for_ms=500)
    cluster.send(reports.ReplicaExited(AttemptId(1, "t", 0, 1), 0, 0, uncaught=("/w/train.py", "KeyError")))
    assert [f"({quote})" in doubt.text for doubt in cluster.state.workflows[1].row.doubts] == [True] * bool(quote)


TRIAL = "run: a, outputs: {loss: float}"


@pytest.mark.parametrize("trial", [TRIAL, f"use: {{tasks: {{fit: {{{TRIAL}}}}}}}"], ids=["items", "copies"])
@pytest.mark.parametrize(
    ("last_loss", "code", "expected"), [("1", "a", ["equal_trials"]), ("2", "a", []), ("2", "b", ["kept_result"])]
)
def test_a_ranking_is_checked_again_after_a_retry(trial, last_loss, code, expected):
    def behave(attempt, rank):
        is_last = attempt.item == 2 or "_2__" in attempt.task
        return Behaviour(
            exit_code=int(is_last and attempt.attempt == 1), outputs={"loss": last_loss if is_last else "1"}
        )

    spec = from_yaml(
        f"labels: {{ffd-minimize: t.loss}}\nfail_fast: false\ntasks: {{t: {{foreach: [1, 2, 3], {trial}}}}}"
    )
    cluster = Cluster(nodes(), behave)
    cluster.send(submit(spec, code="a" * 64))
    cluster.run()
    assert [event.doubt.kind for event in cluster.of(DoubtRaised)] == ["equal_trials"]
    cluster.send(Retry(workflow=1, mended=spec, code=code * 64, may_lose=True))
    row = cluster.state.workflows[1].row
    cluster.run()
    assert [doubt.kind for doubt in row.doubts] == expected


@pytest.mark.parametrize(
    ("trial", "restarted"), [("run: a", "t"), ("use: {tasks: {fit: {run: a}}}", "t_2__fit")], ids=["items", "copies"]
)
@pytest.mark.parametrize(("code", "expected"), [("a", []), ("b", ["kept_result"])])
def test_a_restart_with_new_code_marks_a_fan_out_that_keeps_results(trial, restarted, code, expected):
    def behave(attempt, rank):
        is_last = attempt.item == 2 or "_2__" in attempt.task
        return Behaviour(run_ms=10**9 if is_last and attempt.attempt == 1 else 100)

    spec = from_yaml(f"tasks: {{t: {{foreach: [1, 2, 3], {trial}}}}}")
    cluster = Cluster(nodes(), behave)
    cluster.send(submit(spec, code="a" * 64))
    cluster.run(for_ms=5_000)
    [answer] = cluster.send(Restart(workflow=1, task=restarted, spec=spec, code=code * 64))
    assert isinstance(answer, Restarted), answer
    row = cluster.state.workflows[1].row
    cluster.run()
    assert (row.state, [doubt.kind for doubt in row.doubts]) == ("succeeded", expected)


def test_accepting_a_doubt_keeps_the_cached_result():
    cluster = Cluster(nodes())
    for accepted in ("[]", "[background]"):
        cluster.send(submit(from_yaml(f"tasks: {{t: {{run: a, cache: true, accept_doubts: {accepted}}}}}")))
        cluster.run()
    assert [event.attempt.workflow for event in cluster.of(AttemptLaunching)] == [1]
