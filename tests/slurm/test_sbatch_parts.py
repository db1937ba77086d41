"""How `sbatch` tasks interpret Slurm's answers and files, without a cluster."""

import asyncio
import os
from random import Random
from unittest.mock import Mock

import pytest

from ffd.core.workflow.retries.retry_rules import FINAL_CAUSES
from ffd.host.variables import slurm_settings
from ffd.plugins.runtime.slurm.scripts.history import History
from ffd.plugins.runtime.slurm.scripts.output_files import Position, paths_of, read_lines
from ffd.plugins.runtime.slurm.scripts.status import Description, Row, _queued_row
from ffd.plugins.runtime.slurm.scripts.submission import Submission
from ffd.plugins.runtime.slurm.scripts.wrapper_client import SharedWrapper, Unpack

NOW_S = 1_000_000
FAILED = "sbatch: error: Batch job submission failed:"


def row(label, state, after_s=0, **fields):
    return Row(label, "7", state, submitted_s=NOW_S + after_s, **fields)


def seen(*rows):
    history = History("7", "", NOW_S)
    history.add_queued(list(rows), NOW_S + 2)
    return history


@pytest.mark.safety
def test_an_array_succeeds_only_if_every_element_is_known_to_have_completed():
    for seed in range(300):
        random = Random(seed)
        ends = [row(f"7_{index}", random.choice(["COMPLETED"] * 5 + ["FAILED"])) for index in range(3)]
        is_success = all(end.state == "COMPLETED" for end in ends)
        history = History("7", "", NOW_S)
        if random.random() < 0.5:
            history = seen(*(row(end.label, "PENDING") for end in ends))
        history.add_queued([end for end in ends if random.random() < 0.7], NOW_S + 900)
        if not history.is_complete:
            assert history.result().kind in FINAL_CAUSES
            history.add_accounted(ends)
        assert history.is_complete and (history.result().code == 0) == is_success


@pytest.mark.safety
def test_another_job_with_the_same_id_is_neither_followed_nor_cancelled():
    history = seen(row("7", "PENDING"))
    history.add_queued([row("7", "RUNNING", 30)], NOW_S + 40)
    assert not history.is_queued
    history.add_accounted([row("7", "COMPLETED", -9000), row("7", "PENDING"), row("7", "COMPLETED", 30)])
    assert history.result().kind in FINAL_CAUSES


def test_a_requeued_job_is_the_same_job():
    history = seen(row("7", "RUNNING"))
    history.add_queued([row("7", "PENDING", 500, restarts_count=1)], NOW_S + 510)
    assert history.is_queued
    history.add_accounted([row("7", "REQUEUED"), row("7", "TIMEOUT", 500), row("7", "COMPLETED", 9000)])
    assert history.result().kind == "timeout"


def test_a_missing_log_directory_is_explained():
    assert "directories of its --output" in seen(row("7", "FAILED", signal=53)).result().message


def test_the_pending_elements_of_a_cancelled_array_share_one_row():
    history = seen(row("7_0", "RUNNING"), row("7_1", "PENDING"), row("7_2", "PENDING"))
    history.add_queued([row("7_0", "COMPLETED"), row("7", "CANCELLED")], NOW_S + 9)
    assert history.result().message == "Slurm job 7 ended as CANCELLED: 1 completed, 2 cancelled before they started"


@pytest.mark.safety
@pytest.mark.parametrize("other", ["COMPLETED", "FAILED", "TIMEOUT", "CANCELLED"])
def test_a_job_with_a_cancelled_element_is_never_retried(other):
    assert seen(row("7_0", other), row("7_1", "CANCELLED", host="n1")).result().kind in FINAL_CAUSES
    assert seen(row("7", "CANCELLED")).result().kind in FINAL_CAUSES


@pytest.mark.parametrize(
    ("label", "pattern", "expected"),
    [
        ("7", "/w%j/slurm-7.out", "/w%j/slurm-7.out"),
        ("5_2", "/w%j/slurm-7.out", "/w%j/slurm-5_2.out"),
        ("5_2", "/logs/%u/%x-%A-%3a-%j-%N-%%", "/logs/me/a%j-5-002-7-n1-%"),
        ("7+0", "e%J-%s-%a", "/w%j/e7-batch-4294967294"),
        ("7", "%j.%2r", "/w%j/7.00"),
        ("7", r"a\%j", "/w%j/a%j"),
    ],
)
def test_file_name_patterns(label, pattern, expected):
    description = Description("a%j", "me", "/w%j", pattern, pattern)
    assert paths_of(row(label, "RUNNING", host="n1", description=description)) == [expected]


@pytest.mark.parametrize(
    ("status", "stdout", "stderr", "expected"),
    [
        ("768", "/w/slurm-7.out", "/w/slurm-7.out", (3, 0)),
        ("9", "slurm-%j.out", "slurm-%j.out", (0, 9)),
        ("3:0", "/w/slurm-%j.out", "(null)", (3, 0)),
        ("0:9", "(null)", "", (0, 9)),
    ],
)
def test_the_rows_of_old_and_new_versions_of_squeue(status, stdout, stderr, expected):
    times = ["1", "2", "5"]
    parsed = _queued_row(["7", "7", "FAILED", status, *times, "0", "n1", "None", "job", "me", "/w", stdout, stderr])
    assert (parsed.submitted_s, parsed.started_s, parsed.ended_s) == (1, 2, 5)
    assert (parsed.exit_code, parsed.signal) == expected
    assert paths_of(parsed) == ["/w/slurm-7.out"]


def test_a_job_ends_with_its_last_element_and_not_at_slurms_estimate():
    first = row("7_0", "COMPLETED", host="n1", ended_s=NOW_S + 9)
    assert seen(first, row("7_1", "RUNNING", host="n1", ended_s=NOW_S + 999)).ended_at_ms == 0
    assert seen(first, row("7_1", "FAILED", host="n1", ended_s=NOW_S + 5)).ended_at_ms == (NOW_S + 9) * 1_000


def test_a_job_gets_slurms_settings_but_no_token_and_nothing_of_another_job():
    settings = {"SLURM_CLUSTERS": "gpu", "SRUN_CPUS_PER_TASK": "4"}
    assert slurm_settings(settings | {"SLURM_JWT": "x", "FFD_TOKEN": "x"}) == settings
    assert slurm_settings({"SLURM_JOB_ID": "7", "SLURM_NTASKS": "2"}) == {}


def test_the_limit_on_processes_is_not_taken_for_the_wrappers_answer(monkeypatch):
    monkeypatch.setattr(asyncio, "create_subprocess_exec", Mock(side_effect=BlockingIOError))
    with pytest.raises(BlockingIOError):
        asyncio.run(SharedWrapper().ask(Unpack({}, "code", "directory")))


def test_a_rewritten_file_is_read_from_its_start(tmp_path):
    path = tmp_path / "out"
    path.write_text("one\ntw")
    data, position = read_lines(path, Position(), 0, is_final=False)
    assert data == b"one\n"
    assert read_lines(path, position, 0, is_final=True)[0] == b"tw"
    path.write_text("a longer line\n")
    assert read_lines(path, position, 0, is_final=False)[0] == b"a longer line\n"


@pytest.mark.safety
@pytest.mark.process
@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("echo 'a banner'; echo '12;other'", "12"),
        (f"echo '{FAILED} Invalid account' >&2; exit 1", "refused"),
        (f"echo '{FAILED} Unable to contact slurm controller (connect failure)' >&2; exit 1", "unreachable"),
        (f"echo '{FAILED} Socket timed out on send/recv operation' >&2; exit 1", "unclear"),
        ("echo 'sbatch: a warning' >&2; kill -9 $$", "unclear"),
        (f"echo '{FAILED} Unexpected message received' >&2; exit 1", "unclear"),
        (f"echo '{FAILED} MaxJobCount limit reached' >&2; exit 1", "unreachable"),
        (f"echo '{FAILED} Rate limit exceeded, please retry later' >&2; exit 1", "unreachable"),
        ("true", "unclear"),
    ],
)
def test_a_later_daemon_gets_the_same_answer_from_sbatch(tmp_path, monkeypatch, script, expected):
    (tmp_path / "sbatch").write_text(f"#!/bin/sh\nsleep 0.05; {script}\n")
    (tmp_path / "sbatch").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    first = Submission(f"{tmp_path}/attempt")
    later = Submission(f"{tmp_path}/attempt")
    assert not later.was_started
    first.start(["job.sh"], str(tmp_path), os.environ)
    assert later.was_started
    answer = asyncio.run(later.answer())
    assert answer == asyncio.run(first.answer())
    assert (answer.id if isinstance(answer, History) else answer.kind) == expected
