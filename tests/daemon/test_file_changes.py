"""Scans tell edits from outputs without trusting the clock of the project's file system."""

import os
import random
import shutil
import subprocess
import time

import pytest
from support.conformance.runtime_worlds import launch_of

from ffd.daemon.checks.python_commands import runs_only_python
from ffd.host.submitted import changes
from ffd.host.submitted.activity import COMMAND, QUEUED, Activity, _held_open_on_macos, held_open
from ffd.host.submitted.changes import MIXED, OLDER, OUTPUT, SAME, TaskView
from ffd.host.submitted.store import SourceStore, statuses_of
from ffd.host.submitted.texts import StoredSet
from ffd.testing.conformance.runtime import attempt_of

pytestmark = pytest.mark.safety
NAMES = ("a.py", "b.py", "c.yaml")
TICK_S = 0.02  # File times are coarse.


@pytest.fixture(params=[-5, 0, 5], ids="{:+}s".format)
def skew_ns(request, monkeypatch):
    """Make this machine's clock differ from the file system's."""
    monkeypatch.setattr(changes, "time_ns", lambda: time.time_ns() + request.param * 10**9)
    return request.param * 10**9


def submit(tmp_path, skew_ns):
    """Store a project, and return its keys and a function that gives each new process its view."""
    (tmp_path / "project").mkdir()
    keys = [str(tmp_path / "project" / name) for name in NAMES]
    for key in keys:
        write(key, "submitted")
    store = SourceStore(str(tmp_path), str(tmp_path))
    submission = store.add(str(tmp_path / "project"), statuses_of(keys), time.time_ns() + skew_ns)
    stored = StoredSet(store.path, submission.packs)
    activity = Activity(f"{store.path}/activity/project")
    return keys, lambda: TaskView(stored, submission.read_at_ns, activity, ["1"], [".py"], [".py", ".yaml"])


def write(key, text):
    with open(key, "a") as file:
        file.write(text)


@pytest.mark.parametrize("seed", range(5))
def test_each_change_belongs_to_the_time_between_two_scans(tmp_path, skew_ns, seed):
    keys, new_view = submit(tmp_path, skew_ns)
    rng = random.Random(seed)
    expected = dict.fromkeys(keys, SAME)
    edited = set()
    for _ in range(8):
        key, is_gap = rng.choice(keys), rng.random() < 0.6
        write(key, "more")
        view = new_view()
        view.scan(view.changed_keys(), 0 if is_gap else changes.FOREVER_NS)
        expected[key] = OLDER if not is_gap else MIXED if key in edited else OUTPUT
        edited |= set() if is_gap else {key}
        assert {each: new_view().verdict(each) for each in keys} == expected


def test_a_slurm_job_begins_its_gap_by_the_clock_of_the_files(tmp_path, skew_ns):
    (edited, written, _), new_view = submit(tmp_path, skew_ns)
    view = new_view()
    view.activity.add("1.a", QUEUED, COMMAND)
    write(edited, "in the queue")
    time.sleep(1)  # much longer than a stall between reading the two clocks
    started_ns = time.time_ns() + skew_ns
    time.sleep(TICK_S)
    write(written, "by the job")
    view.start_job("1.a", str(tmp_path / "project"), started_ns)
    assert [view.verdict(edited), view.verdict(written)] == [OLDER, OUTPUT]


@pytest.mark.parametrize("find", [held_open, _held_open_on_macos])
def test_a_redirection_holds_its_file_open_and_a_reader_does_not(tmp_path, find):
    if find is _held_open_on_macos and not shutil.which("lsof"):
        pytest.skip("needs lsof")
    read, written = (os.path.realpath(tmp_path / name) for name in ("read", "written"))
    write(read, "")
    with open(read) as source, open(written, "w") as target:
        process = subprocess.Popen(["sleep", "60"], stdin=source, stdout=target, stderr=source)
    with process:
        found = find({read, written})
        process.kill()
    assert found == {written}


@pytest.mark.parametrize(
    ("script", "has_gaps"),
    [
        ("cd src; export A=1; python a.py && python b.py", False),
        ("until [ -e go ]; do sleep 1; done", False),
        ("if make; then python a.py; fi", True),
        ("python a.py | tee x", True),
        ("python a.py > x", True),
        ("python a.py <(make)", True),
        ("python -I a.py", True),
        ("PYTHONPATH=src python a.py", True),
    ],
)
def test_only_a_script_whose_writes_the_hook_sees_has_no_gaps(script, has_gaps):
    assert runs_only_python(launch_of(attempt_of("t"), script=script, argv=()), {}) != has_gaps
