"""Interleave edits, deletions, submissions, queueing, cache hits and retries in one directory.

Every run that succeeds must have the result that its submitted code gives by hand, in a fresh directory, on the present
data. There are two exceptions, and each needs its doubt: the user agreed to keep a result, or all the data is gone.

Runs wait for an approval, so that only one at a time writes to the directory.
"""

import json
import os
import shlex
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from random import Random
from tempfile import mkdtemp

import pytest
from support import effort
from support.e2e.recorded_reads import hits, write
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory
from support.forked_cli import run_ffd
from support.waiting import eventually

import ffd

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.slow, pytest.mark.safety]

STEPS_COUNT = 24
PYTHON = shlex.quote(sys.executable) + " -B"
# The text of each source file, for a version. Version 0 of model.py fails.
SOURCES = {
    "prep.py": """
import glob, importlib, sys
rows = [open(path).read() for path in sorted(glob.glob("data/*.txt"))]
features = importlib.import_module("lib." + "features")
print("prep", VERSION, sys.argv[1], rows, features.x, open("conf/prep" + ".yaml").read(), file=open("rows.txt", "w"))
""",
    "lib/features.py": "x = VERSION",
    "conf/prep.yaml": "scale: VERSION",
    "train.py": "import model; print(open('rows.txt').read(), 'train', VERSION, model.x, file=open('epoch=1.pt', 'w'))",
    "model.py": "x = VERSION; assert x",
    "score.sh": """echo "score=$(cat "$1" | tr '\\n' ' ')VERSION" >>"$FFD_OUTPUT" """,
}
COMMANDS = {"prep": f"{PYTHON} prep.py N", "train": f"{PYTHON} train.py", "score": "sh score.sh epoch=1.pt"}
OUTPUTS = ("rows.txt", "epoch=1.pt")
ALL_GPUS = {"resources": {"gpus": 2}, "gang": {"replicas": 2}}


@dataclass
class Submitted:
    run: ffd.Run
    versions: dict[str, int]
    n: int


def source_files(versions):
    return {name: SOURCES[name].replace("VERSION", str(version)) for name, version in versions.items()}


class Project:
    """A user's directory, and the steps that the user takes in it. `history` explains a failure."""

    def __init__(self, daemon, seed, scratch):
        self.daemon = daemon
        self.name = f"edits-{seed}"
        self.rng = Random(seed)
        self.scratch = scratch
        self.versions = dict.fromkeys(SOURCES, 1)
        self.data = {"data/a.txt": "1", "data/b.txt": "1"}
        self.waiting: list[Submitted] = []
        self.ended: list[Submitted] = []
        self.history: list[str] = []
        write(source_files(self.versions) | self.data)

    def edit_code(self):
        name = self.rng.choice(sorted(SOURCES))
        choices = {0, 1, 2} if name == "model.py" else {1, 2}
        self.versions[name] = self.rng.choice(sorted(choices - {self.versions[name]}))
        write(source_files({name: self.versions[name]}))
        self.history.append(f"edit {name} to {self.versions[name]}")

    def edit_data(self):
        name = f"data/{self.rng.choice('abc')}.txt"
        if name in self.data and self.rng.random() < 0.6:
            del self.data[name]
            os.remove(name)
        else:
            self.data[name] = self.rng.choice("12")
            write({name: self.data[name]})
        self.history.append(f"data is {self.data}")

    def damage_output(self):
        name = self.rng.choice(OUTPUTS)
        is_deleted = self.rng.random() < 0.6
        Path(name).unlink(missing_ok=True)
        write({} if is_deleted else {name: "damaged"})
        self.history.append(f"{'delete' if is_deleted else 'overwrite'} {name}")

    def submit(self, n=None):
        n = n or self.rng.choice([1, 1, 2])
        tasks = {name: {"run": text, "cache": True, "resources": {"gpus": 1}} for name, text in COMMANDS.items()}
        tasks["prep"] |= {"run": COMMANDS["prep"].removesuffix("N") + "${{ params.n }}", "approve": ["group:any"]}
        tasks["train"]["needs"] = ["prep"]
        tasks["score"] |= {"needs": ["train"], "outputs": {"score": "string"}}
        run = submit(self.daemon, tasks, name=self.name, params={"n": n})
        self.waiting.append(Submitted(run, dict(self.versions), n))
        self.history.append(f"submit {run.handle} with n={n}")

    def release(self):
        """Let a waiting run go, sometimes into a queue, in which it sees further edits."""
        if not self.waiting:
            self.submit()
        submitted = self.waiting.pop(self.rng.randrange(len(self.waiting)))
        self.history.append(f"release {submitted.run.handle}")
        if self.rng.random() < 0.3:
            blocker = submit(self.daemon, {"t": {"run": "sleep 600", **ALL_GPUS}}, name="blocker")
            eventually(lambda: "running" in blocker["t"].why())
            self.approve(submitted.run)
            self.edit_code()
            blocker.cancel(now=True)
        else:
            self.approve(submitted.run)
        self.check(submitted)

    def run_twice(self):
        """Check that a run which has nothing to do runs nothing."""
        for _ in range(2):
            self.submit(n=1)
            submitted = self.waiting.pop()
            self.approve(submitted.run)
            self.check(submitted)
        if submitted.run.state == "succeeded":
            assert hits(submitted.run) == set(COMMANDS), self.history

    def retry_from_the_start(self):
        if not self.ended:
            return
        submitted = self.rng.choice(self.ended)
        self.history.append(f"retry {submitted.run.handle}/prep")
        done = self.cli("retry", f"{submitted.run.handle}/prep", "--yes")
        assert done.returncode == 0, (done.stdout, self.history)
        submitted.versions = dict(self.versions)
        self.approve(submitted.run)
        self.check(submitted)
        assert "prep" not in hits(submitted.run), self.history

    def fix_and_retry(self):
        """Break the training, and retry it after a fix and perhaps another edit."""
        self.versions["model.py"] = 0
        write(source_files({"model.py": 0}))
        self.submit()
        submitted = self.waiting.pop()
        self.approve(submitted.run)
        self.check(submitted)
        self.edit_code()
        self.versions["model.py"] = 1
        write(source_files({"model.py": 1}))
        self.history.append(f"fix model.py, and retry {submitted.run.handle}")
        is_kept = self.cli("retry", submitted.run.handle).returncode != 0
        if is_kept:
            self.history.append("agree to keep the result of prep")
            done = self.cli("retry", submitted.run.handle, "--keep-results")
            assert done.returncode == 0, (done.stdout, self.history)
        submitted.versions = dict(self.versions)
        self.check(submitted, excuse="kept_result" if is_kept else "")

    def approve(self, run):
        eventually(lambda: "approv" in run["prep"].why())
        run["prep"].approve()

    def cli(self, *words):
        return run_ffd(*words, env={"HOME": str(self.scratch), "FFD_ADDRESS": self.daemon.address}, merges_stderr=True)

    def check(self, submitted, excuse=""):
        run = submitted.run.wait(WAIT_S)
        self.history.append(f"{run.handle} {run.state}, reusing {sorted(hits(run))}")
        self.ended.append(submitted)
        expected = self.by_hand(submitted)
        assert (run.state == "succeeded") == (expected is not None), (run.why(), self.history)
        if expected is not None and run["score"].outputs["score"] != expected:
            doubts = [doubt["kind"] for doubt in json.loads(self.cli("get", run.handle, "-o", "json").stdout)["doubts"]]
            excuses = {excuse} if self.data else {excuse, "cached_file"}
            assert excuses.intersection(doubts), (run["score"].outputs, expected, doubts, self.history)

    def by_hand(self, submitted):
        """Return the score of a fresh run without ffd, or None if that fails."""
        directory = Path(mkdtemp(dir=self.scratch))
        write({directory / name: text for name, text in (source_files(submitted.versions) | self.data).items()})
        script = "\n".join(COMMANDS.values()).replace("prep.py N", f"prep.py {submitted.n}")
        env = os.environ | {"FFD_OUTPUT": "/dev/stdout"}
        done = subprocess.run(
            ["sh", "-ec", script], cwd=directory, env=env, capture_output=True, text=True, check=False
        )
        return None if done.returncode else done.stdout.strip().removeprefix("score=")


@pytest.mark.ci_cases(1)
@effort.each_seed((0, 1, 2), fresh=12)
def test_every_successful_run_has_the_result_of_its_submitted_code(daemon, tmp_path_factory, seed):
    project = Project(daemon, seed, tmp_path_factory.mktemp("by-hand"))
    weights = {
        project.edit_code: 5,
        project.edit_data: 3,
        project.damage_output: 2,
        project.submit: 5,
        project.release: 5,
        project.run_twice: 1,
        project.retry_from_the_start: 1,
        project.fix_and_retry: 1,
    }
    for step in project.rng.choices(list(weights), list(weights.values()), k=STEPS_COUNT):
        step()
    while project.waiting:
        project.release()
