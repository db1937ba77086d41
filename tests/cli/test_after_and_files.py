"""Test `--after` and `ffd rm --files` as a user without a lasting daemon meets them."""

import sys

import pytest
from support.cli.workstation import workstation

pytestmark = [
    pytest.mark.process,
    pytest.mark.safety,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

TRAIN = 'until test -e "$HOME/go"; do sleep 0.05; done; test -e "$HOME/fixed" && echo new > model.txt'
# The luckiest trial (lr=1 seed=2) does not have the best setting (lr=2). One trial fails.
TRIAL = """
echo "$1 $2" > model.pt; echo saved > out/checkpoint
case "$1$2" in 11) r=1;; 12) r=90;; 21) r=60;; 22) r=70;; 31) r=5;; *) test -e "$HOME/fixed" || exit 1; r=6;; esac
echo "step 1 ret $r"
"""
PIPELINE = """
name: pipe
fail_fast: false
tasks:
  fit:
    foreach: [0, 1]
    cache: true
    checkpoint: true
    run: echo model > "$FFD_CHECKPOINT_DIR/m"; echo "path=$FFD_CHECKPOINT_DIR/m" >> "$FFD_OUTPUT"
    outputs: {path: string}
  report:
    needs: [fit]
    run: test -e "$HOME/fixed"
"""


@pytest.mark.full
def test_a_waiting_run_neither_keeps_a_temporary_daemon_nor_is_stranded(home):
    with workstation(home) as machine:
        (machine.work / "train.sh").write_text(TRAIN)
        (machine.work / "model.txt").write_text("old\n")
        (machine.work / "report.yaml").write_text(
            "params: {run: ''}\nafter: ${{ params.run }}\ntasks: {t: {run: 'true'}}"
        )
        machine.ffd("daemon", "start")
        machine.ffd("submit", "--", "sh", "train.sh")
        submitted = machine.ffd("submit", "--name", "eval", "--after", "train", "--", "cat", "model.txt")
        assert "eval.1 starts when train.1 has succeeded" in submitted.stderr
        machine.ffd("submit", "--name", "lost", "--", "false")
        machine.ffd("submit", "report.yaml", "-p", "run=lost.1")
        assert "there is no run" in machine.ffd("submit", "report.yaml", "--after", "x", "--dry-run", code=6).stderr
        (home / "go").touch()
        for run in ("train.1", "lost.1"):
            machine.ffd("wait", run, code=1)
        machine.ffd("daemon", "stop")
        for command in (("run", "--", "true"), ("ls",)):
            said = machine.ffd(*command).stderr
            assert "eval.1 cannot start, as train.1 did not succeed; see `ffd why eval.1`" in said
            assert "ffd daemon start" not in said
        machine.wait_until_nothing_is_left()
        assert "waiting for a retry of train.1, which failed" in machine.ffd("ls").stdout
        assert "ffd retry train.1" in machine.ffd("why", "eval.1").stdout

        assert "cancels report.1" in machine.ffd("rm", "--yes", "lost.1").stderr
        assert machine.json("get", "report.1")["state"] == "cancelled"
        for ref in ("report.1", "report.1/t"):
            assert "ffd retry" not in machine.ffd("why", ref).stdout
        assert "a retry cannot wait for lost.1, because it was deleted" in machine.ffd("why", "report.1").stdout
        update = ("retry", "report.1", "--with", "report.yaml", "-p", "run=train.1", "--yes")
        assert "`after` cannot change" in machine.ffd(*update, code=2).stderr

        (home / "fixed").touch()
        machine.ffd("retry", "train.1", "--wait")
        machine.wait_until_nothing_is_left()
        page = machine.json("get", "eval.1")
        assert (page["state"], page["after"], page.get("doubts", [])) == ("succeeded", "train.1", [])
        assert machine.ffd("logs", "eval.1").stdout == "new\n"


@pytest.mark.full
def test_losing_trials_lose_only_their_files(home):
    with workstation(home) as machine:
        (machine.work / "t.sh").write_text("mkdir -p out" + TRIAL)
        sweep = ("--sweep", "lr=1,2,3", "--sweep", "seed=1,2", "--regex", r"step (?P<step>\d+) ret (?P<ret>\S+)")
        machine.ffd("run", *sweep, "--maximize", "ret", "--", "sh", "t.sh", "{lr}", "{seed}", code=1)
        machine.wait_until_nothing_is_left()

        def trials_with_models():
            return sorted(int(path.parent.name.split(".")[1]) for path in machine.state.glob("runs/1/*/model.pt"))

        def results():
            return [machine.ffd(command, "t.1/main", "-o", "json").stdout for command in ("metrics", "items")]

        before = results()
        assert "add --files" in machine.ffd("rm", "t.1/main[0]", code=2).stderr
        assert "best ret: 90" in machine.ffd("rm", "t.1", code=2).stderr
        assert "main[4] succeeded lr=3 seed=1 ret=5" in machine.ffd("rm", "--keep-best", "1", "t.1", code=2).stderr
        assert trials_with_models() == [0, 1, 2, 3, 4, 5]
        machine.ffd("rm", "--keep-best", "1", "t.1", "--yes")
        assert trials_with_models() == [1, 2, 3]
        machine.ffd("rm", "--files", "t.1/main[2]", "--yes")
        assert trials_with_models() == [1, 3]
        assert "nothing to delete" in machine.ffd("rm", "--files", "t.1/main[2]").stderr
        assert results() == before
        assert machine.ffd("logs", "t.1/main[0]").stdout == "step 1 ret 1\n"
        assert "were deleted" in machine.ffd("cp", "t.1/main[0]:.", str(home / "copy"), code=6).stderr

        (home / "fixed").touch()
        machine.ffd("retry", "t.1", "--wait")
        machine.wait_until_nothing_is_left()
        machine.ffd("cp", "t.1/main[5]:model.pt", str(home / "five.pt"))
        machine.ffd("fsck")


def test_stored_artifacts_are_never_reported_as_freed(home):
    with workstation(home) as machine:
        task = "{foreach: [0], run: echo weights > m, artifacts: {model: {path: m, store: true}}}"
        (machine.work / "w.yaml").write_text(f"name: w\ncode: .\ntasks: {{fit: {task}}}")
        machine.ffd("run", "w.yaml")
        machine.wait_until_nothing_is_left()
        assert "stored artifacts still take up space" in machine.ffd("rm", "--files", "w.1", "--yes").stderr
        assert "has only stored artifacts" in machine.ffd("rm", "--files", "w.1", "--yes", code=7).stderr


@pytest.mark.full
def test_suggested_commands_stay_in_the_project(home):
    with workstation(home) as machine:
        machine.ffd("daemon", "start")

        def said(*words, code=0):
            result = machine.ffd("--project", "lab", *words, code=code)
            return result.stdout + result.stderr

        said("run", "--name", "a", "--", "sh", "-c", "echo try: ffd ls; exit 1", code=1)
        assert "`ffd --project lab retry a.1`" in said("submit", "--name", "b", "--after", "a.1", "--", "true")
        assert "stop waiting for it: ffd --project lab set b.1 after=" in said("why", "b.1")
        assert "`ffd --project lab ls`" in said("logs", "c.1", code=6)
        for command in ("why", "describe"):
            text = said(command, "a.1")
            assert "ffd --project lab logs a.1/main" in text
            assert "| try: ffd ls" in text  # The program's own output is unchanged.

        said("submit", "--name", "slow", "--", "sh", "-c", "sleep 600 # `ffd ls`")
        assert "# `ffd ls`" in said("describe", "slow.1")
        assert "`ffd --project lab wait slow.1`" in said("rm", "--keep-best", "1", "slow.1", code=7)
        said("cancel", "slow.1")
        machine.ffd("daemon", "stop")


def test_files_stay_while_a_task_a_cached_result_or_a_later_run_needs_them(home):
    with workstation(home) as machine:
        (machine.work / "pipe.yaml").write_text(PIPELINE)
        machine.ffd("daemon", "start")

        def refusal():
            return machine.ffd("rm", "--files", "pipe.1/fit[0]", "--yes", code=7).stderr

        machine.ffd("run", "pipe.yaml", code=1)
        assert "a retry of report would need" in refusal()
        (home / "fixed").touch()
        machine.ffd("retry", "pipe.1", "--wait")
        machine.ffd("submit", "--name", "eval", "--after", "pipe.1", "--", "sleep", "600")
        assert "may be needed by eval.1" in refusal()
        machine.ffd("cancel", "eval.1")
        machine.ffd("wait", "eval.1", code=9)
        assert "cached results name files of fit[0]" in refusal()
        machine.ffd("cache", "drop", "pipe")
        marker = machine.state / "runs/1/used-by/9"
        marker.parent.mkdir()
        marker.touch()
        assert "a cache hit gave another run" in refusal()
        marker.unlink()
        machine.ffd("rm", "--files", "pipe.1/fit[0]", "--yes")
        assert [path.parent.name for path in machine.state.glob("runs/1/*/m")] == ["fit.1.checkpoint"]

        assert "has deleted some" in machine.ffd("retry", "pipe.1", "--continue", "fit", "--yes", code=7).stderr
        assert "with `ffd retry pipe.1/fit`" in machine.ffd("retry", "pipe.1/report", "--yes", code=7).stderr
        (machine.work / "pipe.yaml").write_text(PIPELINE + "    accept_doubts: [removed_files]\n")
        machine.ffd("retry", "pipe.1/report", "--with", "pipe.yaml", "--yes", "--wait")
        (machine.work / "pipe.yaml").write_text(PIPELINE)
        machine.ffd("retry", "pipe.1/fit", "--with", "pipe.yaml", "--yes", "--wait")
        assert len(list(machine.state.glob("runs/1/fit.0.*/m"))) == 1
        machine.ffd("daemon", "stop")


READ_MODEL = ("--", "sh", "-c", 'echo "$FFD_AFTER has $(cat "$FFD_AFTER_DIR/model.pt")"')
CACHED_READER = """tasks: {t: {cache: true, run: 'cat "${{ run.after_dir }}/model.pt"'}}"""


def test_a_later_run_gets_the_files_or_the_reason(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        (machine.work / "model.pt").write_text("old")
        (machine.work / "read.yaml").write_text(CACHED_READER)
        ffd("daemon", "start")

        # A released run gets the best trial of a failed sweep, whose files outlive the sweep's deletion.
        trial = ("--", "sh", "-c", "echo model{v} > model.pt; echo v={v}; test {v} != 1")
        ffd("run", "--name", "s", "--sweep", "v=3,2,1", "--regex", "v=(?P<l>.)", "--minimize", "l", *trial, code=1)
        assert "runs elsewhere" not in ffd("submit", "--name", "e", "--after", "s", *READ_MODEL).stderr
        assert ffd("set", "e", "priority=600", "description=note").stdout == "e.1 waiting\n"
        ffd("suspend", "e")
        assert "main.1.1.work" in ffd("set", "e", "after=").stderr
        assert "stays until the deletion of e.1" in ffd("rm", "--yes", "s.1").stderr
        ffd("resume", "e")
        ffd("wait", "e")
        assert "s.1 has model2" in ffd("logs", "e").stdout

        ffd("run", "--name", "s", "--sweep", "v=3,2", *trial)
        said = ffd("run", "--after", "s", *READ_MODEL, code=1).stderr
        assert "s.2 has no directory to pass on, because each trial has its own" in said

        # A retry gets the files of the latest success.
        ffd("run", "--name", "c", "--code", ".", "--", "sh", "-c", "echo try$FFD_ATTEMPT > model.pt")
        ffd("run", "--name", "e", "--after", "c", "--", "sh", "-c", 'grep try2 "$FFD_AFTER_DIR/model.pt"', code=1)
        ffd("retry", "c.1/main", "--yes")
        ffd("wait", "c")
        ffd("retry", "e")
        ffd("wait", "e")
        ffd("rm", "--files", "--yes", "c.1/main")
        assert "its files were deleted" in ffd("run", "read.yaml", "--after", "c", code=1).stderr

        # Runs that work in place have the same directory, but do not share a cached evaluation.
        for model in ("first", "second"):
            ffd("submit", "--name", "p", "--", "sh", "-c", f"echo {model} > model.pt")
            result = ffd("run", "read.yaml", "--after", "p")
            assert model in result.stdout
            assert "runs elsewhere" not in result.stderr


CACHED_SWEEP = """
name: s
labels: {ffd-minimize: fit.loss}
tasks:
  gate: {run: 'until test -e "$HOME/go"; do sleep 0.05; done'}
  fit: {foreach: [1, 2], cache: true, outputs: {loss: int}, run: 'echo loss=${{ item }} | tee model.pt > $FFD_OUTPUT'}
"""


@pytest.mark.full
def test_a_cache_hit_from_a_deleted_run_is_explained(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        gate = home / "go"
        (machine.work / "s.yaml").write_text(CACHED_SWEEP.replace("$HOME/go", str(gate)))
        ffd("daemon", "start")
        gate.touch()
        ffd("run", "s.yaml", "--code", ".")
        assert "spares every trial" in ffd("rm", "--keep-best", "2", "--yes", "s.1").stderr
        ffd("rm", "--yes", "s.1")
        gate.unlink()
        ffd("submit", "s.yaml", "--code", ".")
        ffd("submit", "--name", "e", "--after", "s", *READ_MODEL)
        ffd("submit", "--name", "f", "--after", "s", "--", "sh", "-c", 'cat "$FFD_AFTER_DIR/model.pt"')
        ffd("submit", "--name", "unrelated", "--after", "s", "--", "true")
        gate.touch()
        ffd("wait", "e", "f", "unrelated", code=1)
        reason = "it reused a cached result whose files were deleted"
        assert reason in ffd("describe", "e").stdout
        assert reason in ffd("describe", "f").stdout
        assert machine.json("get", "f")["cause"]["kind"] == "input"
        assert not machine.json("get", "unrelated")["doubts"]
        assert reason in ffd("run", "--after", "s", *READ_MODEL, code=1).stderr


@pytest.mark.full
def test_the_hints_about_a_broken_chain_work(home):
    with workstation(home) as machine:
        ffd = machine.ffd
        ffd("daemon", "start")
        ffd("run", "--name", "a", "--", "false", code=1)
        ffd("submit", "--name", "b", "--after", "a", "--", "true")
        ffd("submit", "--name", "c", "--after", "b", "--", "true")
        ffd("submit", "--name", "d", "--after", "b", "--after", "c", "--", "true")
        ffd("rm", "--yes", "a.1")
        said = ffd("why", "d").stdout
        assert "ffd retry" not in said and "ffd set d.1 after=c.1" in said
        assert ffd("set", "d.1", "after=c.1").stdout == "d.1 waiting\n"
        assert "ffd set b.1 after=" in ffd("why", "b").stdout
        assert "ffd retry b.1" in ffd("set", "b.1", "after=").stderr
        ffd("retry", "b.1")
        ffd("wait", "d.1")
