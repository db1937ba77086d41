"""Retries, work queues and cache hits compare a file with the content that the task got."""

import os
import re
import shlex
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.file_edits import EDITS, apply_edit
from support.e2e.recorded_reads import changed_files, hits, write
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory, succeed
from support.forked_cli import run_ffd
from support.waiting import eventually

import ffd

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.slow, pytest.mark.safety]

PYTHON = shlex.quote(sys.executable)
WORKER = """
import os, ffd, model
def work(value):
    assert value < 2 or os.path.exists("fixed")
    print(value, file=open("out/done", "a"), flush=True)
ffd.work_queue(range(3), work, durable=True)
"""
QUEUE_FILES = {"infer.py": WORKER, "model.py": "1", "weights/a.bin": "1", "out/done": ""}
QUEUE = {"run": f"{PYTHON} infer.py weights out"}


def cli(daemon, *words):
    env = {**os.environ, "HOME": str(Path.cwd().parent), "FFD_ADDRESS": daemon.address}
    return run_ffd(*words, env=env, merges_stderr=True)


def record_path(daemon):
    return max(Path(daemon.state, "submitted-files").iterdir(), key=lambda path: int(path.name))


@pytest.mark.full
def test_a_kept_task_keeps_its_versions_through_retries_and_restarts(daemon):
    prep = "touch began; until [ -e go ]; do sleep 0.02; done; date >$1"
    write({"prep.sh": prep, "own.yaml": "", "fit.sh": "false"})
    tasks = {
        "prep": {"run": "sh prep.sh own.yaml"},
        "fit": {"needs": ["prep"], "run": "sh fit.sh"},
        "last": {"needs": ["fit"], "run": "false"},
    }
    run = submit(daemon, tasks)
    eventually(Path("began").exists)
    apply_edit("mv", "prep.sh")
    write({"go": ""})
    run.wait(WAIT_S)
    write({"fit.sh": "true"})
    for _ in range(2):
        said = cli(daemon, "retry", run.handle, "--wait", "--keep-results").stdout
        assert "warning: prep.sh changed after prep succeeded" in said and "fit.sh" not in said
        assert [doubt.partition(" changed")[0] for doubt in run.doubts] == ["prep: prep.sh"]
        daemon.stop()
        anyio.run(daemon.start)

    cli(daemon, "retry", f"{run.handle}/prep", "--yes", "--wait")  # as the doubt advises
    assert "changed after" not in cli(daemon, "retry", run.handle, "--wait").stdout
    path = record_path(daemon)
    cli(daemon, "rm", run.handle, "--yes")
    eventually(lambda: not path.exists())


@pytest.mark.ci_cases(3)
@pytest.mark.parametrize(
    ("path", "kind", "has_record"),
    [(path, kind, True) for path in ("model.py", "infer.py", "weights/a.bin") for kind in EDITS]
    + [("model.py", "append", False), ("infer.py", "mv", False), ("weights/a.bin", "mv", False)],
)
def test_a_work_queue_continues_quietly_only_with_the_same_content(daemon, path, kind, has_record):
    write(QUEUE_FILES)
    run = submit(daemon, {"t": QUEUE}).wait(WAIT_S)
    if not has_record:
        record_path(daemon).unlink()
    apply_edit(kind, path)
    write({"fixed": ""})
    edit = EDITS[kind]
    retried = cli(daemon, "retry", run.handle, "--wait")
    if edit.is_change and (edit.is_newer or path != "model.py"):
        assert retried.returncode and "will start over" in retried.stdout
    else:
        assert retried.returncode == 0, retried.stdout
        assert Path("out/done").read_text().split() == ["0", "1", "2"]
        assert [f"two versions of {path}" in doubt for doubt in run.doubts] == [True] * edit.is_change


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["mv", "stash"])
def test_a_model_is_replaced_between_two_attempts_of_a_running_queue(daemon, kind):
    write(QUEUE_FILES)
    run = submit(daemon, {"t": QUEUE, "gate": {"run": "until [ -e go ]; do sleep 0.05; done"}}, fail_fast=False)
    eventually(lambda: run["t"].state == "failed")
    apply_edit(kind, "weights/a.bin")
    write({"fixed": ""})
    cli(daemon, "retry", run.handle)
    write({"go": ""})
    run.wait(WAIT_S, check=True)
    assert ["two versions of weights" in doubt for doubt in run.doubts] == [True] * EDITS[kind].is_change
    cli(daemon, "retry", f"{run.handle}/t", "--yes", "--wait")
    assert Path("out/done").read_text().split() == ["0", "1", "2"] * 2 and not run.doubts


def test_a_changed_absolute_path_is_a_miss_unless_the_task_keeps_its_result(daemon, tmp_path):
    data = tmp_path / "data.csv"
    write({"data.csv": "1", "project/empty": ""})
    os.chdir("project")

    def tasks(cache):
        return {"t": {"run": f"cat '{data}' >copy", "cache": cache}, "later": {"needs": ["t"], "run": "true"}}

    succeed(daemon, tasks({"rerun_on_change": False}))
    write({data: "2"})
    said = cli(daemon, "run", "flow.json").stdout
    advice = f"{data} changed since; to run it again, use `ffd retry"
    assert said.index(advice) < said.index("later succeeded")

    run = succeed(daemon, tasks(True))
    assert Path("copy").read_text() == "2" and not run.doubts
    assert f"was made before {data} changed" in run["t"].why()

    data.unlink()
    [doubt] = succeed(daemon, tasks(True)).doubts
    assert "is missing" in doubt and Path("copy").read_text() == "2"
    write({data: "2"})
    run = succeed(daemon, tasks(True))
    assert "cached result" in run["t"].why() and not run.doubts


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_each_way_of_naming_a_path(daemon, header):
    readers = {
        "model": {"run": "ls model"},
        "my data": {"run": 'cat "my data"'},
        "best.pt": {"command": ["true", "--checkpoint=best.pt"]},
        "sets/a.bin": {"run": "cat sets/${{ params.set }}.bin"},
        "from-env": {"run": "cat $DATA", "env": {"DATA": "from-env"}},
        "parts/x-*.bin": {"run": "cat parts/x-*.bin"},
        "sets/inner": {"run": "sh job.sh"},
        "ranks": {"run": "cat ranks", "gang": {"replicas": 2}},
    }
    inputs = ("model/1/w", "my data", "best.pt", "sets/a.bin", "from-env", "parts/x-1.bin", "sets/inner", "ranks")
    others = ("model/.lock", "sets/b.bin", "parts/y.bin")
    write(dict.fromkeys(inputs + others, "1") | {"job.sh": "cd sets; cat inner"})
    tasks = {f"t{number}": task | {"cache": {"version": "1"}} for number, task in enumerate(readers.values())}
    header = header | {"params": {"set": "a"}}
    succeed(daemon, tasks, **header)
    write(dict.fromkeys(inputs, "1") | dict.fromkeys(others, "2"))
    assert not changed_files(succeed(daemon, tasks, **header))
    write(dict.fromkeys(inputs, "2"))
    assert changed_files(succeed(daemon, tasks, **header)) == dict(zip(tasks, readers, strict=True))


def test_the_sdk_prints_the_doubt_while_the_run_continues(daemon, capfd):
    tasks = {"t": {"run": "cat data", "cache": {"key": ["sdk"]}}}
    write({"data": "1"})
    succeed(daemon, tasks)
    write({"data": "2"})
    run = submit(daemon, tasks | {"gate": {"run": "until [ -e go ]; do sleep 0.05; done"}})

    def has_warned():
        with pytest.raises(TimeoutError):
            run.wait(0.5)
        return "data changed since" in capfd.readouterr().err

    eventually(has_warned)
    write({"go": ""})
    run.wait(WAIT_S)
    assert capfd.readouterr().err.count("data changed since") == 1


@pytest.mark.parametrize("number", range(5))  # `t` often starts in the clock tick in which `first` wrote.
def test_what_the_run_writes_does_not_count(daemon, number):
    write({"data/a": "1", "out/old": "", "slow": "", "stamp.sh": 'echo $FFD_RUN >"$1"', "made": ""})
    cache = {"key": [f"writes-{number}"], "rerun_on_change": True}
    tasks = {
        "first": {"run": "sh stamp.sh made"},
        "t": {"needs": ["first"], "run": "ls made data out; sh stamp.sh out/$FFD_RUN", "cache": cache},
        "gang": {
            "run": "[ $FFD_RANK = 0 ] || { sleep 0.2; sh stamp.sh slow; }",
            "gang": {"replicas": 2},
            "cache": cache,
        },
        "later": {"needs": ["t"], "run": "sh stamp.sh data/b", "artifacts": {"b": {"path": "data/b"}}},
    }
    succeed(daemon, tasks)
    run = succeed(daemon, tasks)
    assert not run.doubts
    for name in ("t", "gang"):
        assert "cached result" in (why := run[name].why()), why


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_an_undeclared_output_of_a_later_task_is_no_edit(daemon, tmp_path, header):
    write({"data/a": "1", "project/stats.sh": 'mkdir -p "$1/plots"; echo $$ | tee "$1/stats.json" "$1/plots/$$"'})
    os.chdir("project")
    tasks = {"t": {"run": f"ls {tmp_path}/data", "cache": {"version": "1"}}}
    if header:  # The later task is added to a workflow that already has a cached result.
        succeed(daemon, tasks, **header)
    tasks["stats"] = {"needs": ["t"], "run": f"sh stats.sh {tmp_path}/data"}
    succeed(daemon, tasks, **header)
    if header:
        daemon.stop()
        anyio.run(daemon.start)
    for content, is_hit in (("1", True), ("2", False), ("2", True)):
        write({"../data/a": content})
        run = succeed(daemon, tasks, **header)
        assert not run.doubts and ("cached result" in run["t"].why()) == is_hit


@pytest.mark.parametrize("path", ["data/a.csv", "data/new.csv"])
def test_an_edit_while_a_later_task_runs_still_counts(daemon, path):
    write({"data/a.csv": "1"})
    fit = "ls data data/a.csv; touch began; until [ -e go ]; do sleep 0.02; done"
    tasks = {"t": {"run": "ls data", "cache": True}, "fit": {"needs": ["t"], "run": fit}}
    run = submit(daemon, tasks)
    eventually(Path("began").exists)
    write({path: "2", "go": ""})
    run.wait(WAIT_S, check=True)
    assert changed_files(succeed(daemon, tasks)) == {"t": "data"}


def test_an_undeclared_output_that_hides_an_input_gets_a_warning(daemon):
    names = ("hidden", "named", "declared", "read")
    write({f"{name}/w.bin": "1" for name in names} | {"eval.sh": 'mkdir -p $1; echo 1 >"$1/scores$FFD_ITEM"'})
    write({"read.py": "open('read/w.bin').read()", "wandb/run-1/config.yaml": "1"})
    succeed(daemon, {"t": {"run": "sleep 0.1"}})  # The inputs are now clearly older than the run.
    tasks = {
        "hidden": {"run": "sh eval.sh hidden"},
        "named": {"run": "sh eval.sh named named/w.bin"},
        "declared": {"run": "FFD_ITEM= sh eval.sh declared", "artifacts": {"scores": {"path": "declared/scores"}}},
        "read": {"run": f"{PYTHON} read.py; sh eval.sh read"},
        "logs": {"run": "sh eval.sh wandb"},
        "outputs": {"run": "sh eval.sh out", "foreach": [0, 1], "max_parallel": 1},
    }
    run = succeed(daemon, {name: task | {"cache": {"key": ["hidden"]}} for name, task in tasks.items()})
    events = cli(daemon, "events", run.handle, "-o", "jsonl").stdout
    assert set(re.findall('Not recorded: (.*?)"', events)) == {"hidden/w.bin"} and not run.doubts


def test_an_input_counts_in_a_directory_with_a_declared_output(daemon):
    write({"model/w.bin": "1", "eval.sh": 'echo 1 >"$1/scores.json"'})
    tasks = {"t": {"run": "sh eval.sh model", "cache": True, "artifacts": {"scores": {"path": "model/scores.json"}}}}
    succeed(daemon, tasks)
    assert not changed_files(succeed(daemon, tasks))
    write({"model/w.bin": "2"})
    assert changed_files(succeed(daemon, tasks)) == {"t": "model"}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("kind", ["append", "stash"])
def test_a_model_is_replaced_while_a_worker_runs(daemon, kind):
    crash = "touch fixed; until [ -e go ]; do sleep 0.02; done; false"
    write(QUEUE_FILES)
    run = submit(daemon, {"t": {"run": f"{QUEUE['run']} || {{ {crash}; }}", "retry": 1}})
    eventually(Path("fixed").exists)
    apply_edit(kind, "weights/a.bin")
    write({"go": ""})
    run.wait(WAIT_S, check=True)
    assert ["two versions of weights;" in doubt for doubt in run.doubts] == [True] * EDITS[kind].is_change


SKIPPING_WORKER = """
import os, time, ffd
def work(value):
    if os.path.exists(f"emb/{value}"):
        return
    if value == 3 and not os.path.exists("crashed"):
        print(value, file=open("skipped.txt", "a"), flush=True)
        os.mkdir("crashed")
        raise SystemExit(1)
    open(f"emb/{value}", "w").write("1")
    while value == 2 and os.path.exists("hold"):
        time.sleep(0.02)
ffd.work_queue(range(5), work, durable=True)
"""
SKIPPING_FILES = {"embed.py": SKIPPING_WORKER, "emb/0": "1", "emb/1": "1", "skipped.txt": "earlier"}
SKIPPING_QUEUE = {"run": f"{PYTHON} embed.py emb skipped.txt"}


def test_a_worker_that_skips_existing_results_is_retried_without_a_doubt(daemon):
    write(SKIPPING_FILES)
    run = succeed(daemon, {"t": SKIPPING_QUEUE | {"retry": 1}})
    assert Path("crashed").exists() and len(os.listdir("emb")) == 5 and not run.doubts


@pytest.mark.full
def test_a_worker_starts_without_a_doubt_while_another_adds_to_existing_results(daemon):
    write(SKIPPING_FILES | {"crashed": "", "hold": ""})
    late = "until [ -e emb/2 ]; do sleep 0.02; done; [ $FFD_ATTEMPT != 1 ]; rm hold"
    script = f"if [ ${{{{ item }}}} = 1 ]; then {late}; fi; {SKIPPING_QUEUE['run']}"
    run = succeed(daemon, {"t": {"run": script, "foreach": [0, 1], "retry": 1, "resources": {"cpus": 0.1}}})
    assert len(os.listdir("emb")) == 5 and not run.doubts


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("is_added", [True, False])
def test_a_checkpoint_that_is_added_while_a_worker_runs_gets_a_warning(daemon, is_added):
    crash = "touch fixed; until [ -e go ]; do sleep 0.02; done; false"
    write(QUEUE_FILES)
    run = submit(daemon, {"t": {"run": f"{QUEUE['run']} || {{ {crash}; }}", "retry": 1}})
    eventually(Path("fixed").exists)
    write({"weights/b.bin": "2"} if is_added else {})
    write({"go": ""})
    run.wait(WAIT_S, check=True)
    said = cli(daemon, "get", f"{run.handle}/t").stdout
    assert ("weights changed while a worker ran" in said) == is_added and not run.doubts, said
    cli(daemon, "retry", f"{run.handle}/t", "--yes", "--wait")  # as the warning advises
    assert Path("out/done").read_text().split() == ["0", "1", "2"] * 2
    assert "while a worker ran" not in cli(daemon, "get", f"{run.handle}/t").stdout


def test_a_missing_file_keeps_the_hit_only_if_nothing_else_has_changed(daemon):
    write({"raw": "1", "labels": "1"})
    tasks = {"t": {"run": "cat raw labels", "cache": True}}
    succeed(daemon, tasks)
    os.remove("raw")
    [doubt] = succeed(daemon, tasks).doubts
    assert "raw is missing" in doubt
    write({"labels": "2"})
    assert changed_files(submit(daemon, tasks).wait(WAIT_S)) == {"t": "raw, labels"}


def test_a_result_is_not_cached_if_its_recording_cannot_start(daemon):
    commands = {"set": f"PYTHONPATH=lib {PYTHON} -c 1", "isolated": f"{PYTHON} -I -c 1", "plain": f"{PYTHON} -c 1"}
    commands["shell"] = 'project=mine; was=$FFD_READS; env | grep -A20 ^FFD_READS | grep -v " " >e; . ./e\n'
    commands["shell"] += 'test "$project$FFD_READS" = "mine$was"'
    os.mkdir("a,b=%20;$é")
    os.chdir("a,b=%20;$é")
    write({"data": "1", "read.py": "open('data')"})
    commands["reader"] = f"{PYTHON} read.py"
    tasks = {name: {"run": command, "cache": True} for name, command in commands.items()}
    run = succeed(daemon, tasks)
    warned = [name for name in tasks if "did not start" in cli(daemon, "get", f"{run.handle}/{name}").stdout]
    assert warned == ["isolated"]
    write({"data": "2"})
    run = succeed(daemon, tasks)
    assert changed_files(run)["reader"] == "data" and hits(run) & {"isolated", "plain"} == {"plain"}


@pytest.mark.full
def test_a_changed_file_in_a_python_workflow(daemon, tmp_path):
    flow = f"""
import ffd, subprocess
@ffd.task(cache=True)
def load(path: str) -> int: return int(subprocess.check_output(["cat", path]))
@ffd.workflow
def pipeline(): return load.step({str(tmp_path / "data")!r})
"""
    write({"project/flow.py": flow})
    os.chdir("project")
    for value, is_hit in ((1, False), (1, True), (2, False)):
        write({"../data": str(value)})
        said = cli(daemon, "run", "flow.py").stdout
        assert "warning" not in said and ("cached result" in said) == is_hit, said
        assert list(ffd.connect(daemon.address).run("pipeline")["load"].outputs.values()) == [value]


@pytest.mark.parametrize("count", [2, 2_100])
def test_a_work_queue_notices_an_edit_in_a_directory_of_any_size(daemon, count):
    write(QUEUE_FILES | {f"weights/{number}": "" for number in range(count)})
    run = submit(daemon, {"t": QUEUE}).wait(WAIT_S)
    write({"fixed": "", f"weights/{os.listdir('weights')[-1]}": "edited"})
    said = cli(daemon, "retry", run.handle, "--wait", "--yes").stdout
    assert "because weights changed" in said and Path("out/done").read_text().split().count("0") == 2, said


def test_the_name_of_the_project_hides_no_overwritten_model(daemon):
    write({"kv-cache/fit.sh": "date >model.pt"})
    os.chdir("kv-cache")
    [doubt] = succeed(daemon, {"t": {"run": "sh fit.sh", "foreach": [1, 2], "max_parallel": 1}}).doubts
    assert "the items share model.pt" in doubt
