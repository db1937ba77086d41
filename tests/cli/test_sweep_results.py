"""Test with real tasks that a sweep or a chain of tasks gives the submitted result, or says why it may not."""

import contextlib
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.doc_pages import PageRunner
from support.e2e.releases import for_releases, install, since, unpack_release

from ffd.cli.running.one_line.data_code import ENTRIES_COUNT

pytestmark = [pytest.mark.full, pytest.mark.process]

SAVE = """import os, sys, time
def save(path):
    os.makedirs(os.path.dirname(path) or ".", exist_ok=True)
    open(path, "w").write(sys.argv[1])
"""


class User(PageRunner):
    def ffd(self, *words: str, code: int = 0) -> str:
        result = self._ffd(*words)
        assert result.returncode == code, result.stdout
        return result.stdout

    def doubts(self, *words: str) -> dict[str, str]:
        """Run a workflow that succeeds, and return the texts of its doubts by kind."""
        output = self.ffd("run", *words)
        doubts = json.loads(self.ffd("get", "@latest", "-o", "json"))["doubts"]
        assert all(doubt["text"] in output for doubt in doubts)
        return {doubt["kind"]: doubt["text"] for doubt in doubts}

    def write(self, name: str, text: str = "") -> Path:
        path = self.home / "work" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
        return path


@pytest.fixture
def user(tmp_path_factory: pytest.TempPathFactory) -> Iterator[User]:
    runner = User(tmp_path_factory.mktemp("sweep"))
    yield runner
    runner.close()


def test_the_suggested_command_copies_the_files_of_a_cached_best_trial(user: User) -> None:
    metric = ("--regex", "x (?P<x>.+)", "--minimize", "x")
    for values in ("1,2", "3,1,2"):
        printed = user.ffd(
            "run", "--print", "--sweep", f"x={values}", *metric, "--", "sh", "-c", "echo x {x} | tee out"
        )
        user.write("sweep.yaml", printed.replace("  main:\n", "  main:\n    cache: true\n"))
        user.ffd("run", "sweep.yaml")
    command = user.ffd("describe", "sh.2").partition("to get its files: ffd ")[2].splitlines()[0]
    user.ffd(*shlex.split(command))
    assert (user.home / "sh.2-1/out").read_text() == "x 1\n"


def test_the_snapshot_has_the_code_in_a_data_directory(user: User) -> None:
    original = user.write("data/aug/loader.py", "AUG = 'crop'")
    user.write("data/aug/sizes.txt", "7")
    user.write("data/raw/download.py")
    user.write(".gitignore", "/data/raw")
    subprocess.run(["git", "init", "-q"], cwd=user.home / "work", check=True)
    user.write(
        "t.py",
        f"""import os
open({str(original)!r}, "w").write("AUG = 'mixup'")
from data.aug.loader import AUG
print(AUG, open("data/aug/sizes.txt").read(), os.listdir("data/raw"))
""",
    )
    output = user.ffd("run", "--logs", "--sweep", "s=1,2", "--", "python3", "t.py", "{s}")
    assert output.count("crop 7 ['download.py']") == 2
    assert "not copied: data/aug/sizes.txt, data/raw\n" in output.replace(" and ", ", ")
    assert "warning" not in output


@pytest.mark.parametrize("reason", ["size", "--data", "output"])
def test_code_that_stays_linked_is_named(user: User, reason: str) -> None:
    user.write("data/loader.py", "pass")
    user.write("data/unused.py", "pass")
    user.write("t.py", "import data.loader")
    for number in range(ENTRIES_COUNT if reason == "size" else 0):
        user.write(f"data/{number}.png")
    options = ("--data", "data") if reason == "--data" else ()
    argument = "data/out-{s}" if reason == "output" else "{s}"
    doubts = user.doubts(*options, "--sweep", "s=1,2", "--", "python3", "t.py", argument)
    assert doubts["submission"].startswith("the snapshot lacks data/loader.py, so")


@pytest.mark.parametrize("code", ["", "code: ."])
def test_items_do_not_resume_from_each_other_in_the_run_directory(user: User, code: str) -> None:
    text = """
tasks:
  t:
    foreach: [a, b]
    max_parallel: 1
    checkpoint: {path: $FFD_RUN_DIR/ckpt}
    run: |
      test -f "$FFD_CHECKPOINT_DIR/state" || { echo ${{ item }} > "$FFD_CHECKPOINT_DIR/state"; exit 1; }
      echo "item ${{ item }} has weights of $(cat "$FFD_CHECKPOINT_DIR/state")"
"""
    user.write("w.yaml", f"name: w\nfail_fast: false\n{code}{text}")
    assert "each gets its own $FFD_CHECKPOINT_DIR" in user.ffd("run", "w.yaml", code=1)
    user.ffd("retry", "w", "--with", "w.yaml")
    assert re.findall(r"item (.) has weights of (.)", user.ffd("logs", "w")) == [("a", "a"), ("b", "b")]


def test_a_rewritten_file_that_is_passed_on_gets_no_doubt(user: User) -> None:
    user.write("features.csv", "old")
    prep = {"run": "echo new > features.csv", "artifacts": {"rows": {"path": "features.csv", "store": True}}}
    train = {"run": "grep new features.csv", "inputs": {"features.csv": "${{ tasks.prep.artifacts.rows.uri }}"}}
    user.write("w.json", json.dumps({"code": ".", "tasks": {"prep": prep, "train": train}}))
    assert not user.doubts("w.json")


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize(
    ("script", "options", "count"),
    [
        ("for n in 1 2; do nohup python3 train.py > $n.log 2>&1 & done", (), "2 processes"),
        ("setsid python3 train.py > log &", ("--code", "."), "1 process"),
        ("python3 train.py | tee log &", (), "1 process"),
        ("python3 train.py --wandb & python3 train.py logger=tensorboard &", (), "2 processes"),
        ("(sleep 60; touch model.pt) &", (), "1 process"),
        ("python3 train.py & kill $!", (), ""),
        ("python3 train.py 0 & wait", (), ""),
        ("python3 monitor.py & tail -f train.py & sleep 60 & sleep 1", (), ""),
        ("while sleep 1; do :; done & sleep 6", (), ""),
    ],
)
def test_killed_background_work_gets_a_doubt(user: User, script: str, options: tuple[str, ...], count: str) -> None:
    for name in ("train.py", "monitor.py"):
        user.write(name, "import sys, time; time.sleep(0 if sys.argv[1:] == ['0'] else 60)")
    user.write("launch.sh", f"{script}\nsleep 0")  # A script that ends with its `&` is refused.
    doubts = user.doubts(*options, "--", "bash", "launch.sh")
    assert list(doubts) == (["background"] if count else [])
    assert all(text.startswith(f"stopped {count} that") for text in doubts.values())


@pytest.mark.parametrize(
    ("program", "max_parallel", "has_doubt"),
    [
        ("save('model.pt')", 1, True),
        ("save('model.pt')", 2, True),
        ("save('last.pt'); save('best.pt')", 1, True),
        ("save(f'model-{sys.argv[1]}.pt')", 2, False),
        ("save(f'run-{os.getpid()}/' + 'model.pt')", 2, False),
        ("os.path.exists('base.pt') or (save('base.pt'), time.sleep(0.1))", 1, False),
        ("open('old.pt').read(); save('results.csv')", 1, False),
    ],
)
def test_items_that_overwrite_a_model_get_a_doubt(user: User, program: str, max_parallel: int, has_doubt: bool) -> None:
    user.write("old.pt")
    user.write("train.py", SAVE + program)
    task = {"matrix": {"lr": [1, 2]}, "max_parallel": max_parallel, "run": "python3 train.py ${{ matrix.lr }}"}
    user.write("w.json", json.dumps({"tasks": {"train": task}}))
    assert list(user.doubts("w.json")) == (["shared_output"] if has_doubt else [])


@pytest.mark.parametrize(
    ("directory", "has_doubt"), [("HOME/out", True), ("data/out", True), ("HOME/out/{lr}", False), ("out", False)]
)
def test_trials_that_share_an_existing_directory_get_a_doubt(user: User, directory: str, has_doubt: bool) -> None:
    for path in ("../out/model.pt", "data/out/model.pt"):
        user.write(path)
    user.write("train.py", SAVE + "save(sys.argv[1] + '/model.pt')")
    command = ("python3", "train.py", directory.replace("HOME", str(user.home)), "{lr}")
    assert list(user.doubts("--sweep", "lr=1,2", "--", *command)) == (["shared_output"] if has_doubt else [])


@pytest.mark.parametrize(
    ("program", "argument", "has_doubt"),
    [
        ("os.path.exists('out/ckpt.pt') and open('out/ckpt.pt')", "x", True),
        ("os.path.exists(os.path.join(sys.argv[1], 'ckpt.pt'))", "out", True),
        ("os.path.exists(sys.argv[1])", "out/ckpt.pt", False),  # an input
        ("open('out/ckpt.pt', 'w')", "x", False),
        ("os.path.exists('other')", "x", False),
    ],
)
def test_trials_that_resume_an_old_run_get_a_doubt(user: User, program: str, argument: str, has_doubt: bool) -> None:
    user.write("out/ckpt.pt")
    user.write("train.py", f"import os, sys\n{program}")
    doubts = user.doubts("--sweep", "lr=1,2", "--", "python3", "train.py", argument, "{lr}")
    assert list(doubts) == (["old_checkpoint"] if has_doubt else [])


@pytest.mark.parametrize("path", ["out", "out/{lr}"])
def test_no_snapshot_has_the_files_of_a_checkpoint_directory(user: User, path: str) -> None:
    user.write(f"{path.format(lr=1)}/ckpt.pt", "by hand")
    user.write("t.sh", "cat $1/ckpt.pt; test -e fixed")
    job = ("--name", "t", "--checkpoint", path, "--sweep", "lr=1,2", "--", "sh", "t.sh", path, "{lr}")
    assert "by hand" not in user.ffd("run", *job, code=1)
    user.write("job.yaml", user._ffd("run", "--print", *job).stdout)
    assert "ckpt.pt  (in the checkpoint directory out" in user.ffd("code", "ls", "job.yaml")
    assert "leaves out the files in" in user.ffd("retry", "t", "--with", "job.yaml", "--yes", code=1)
    user.write("fixed")
    assert "leaves out the files in" in user.ffd("retry", "t", "--code", ".", "--yes")
    assert "by hand" not in user.ffd("logs", "t/main[0]")


def test_a_package_that_is_also_the_checkpoint_directory_keeps_its_code(user: User) -> None:
    for name in ("models/net.py", "models/layers/norm.py", "models/best.pt"):
        user.write(name)
    user.write("t.py", "import os, models.net, models.layers.norm\nassert not os.path.exists('models/best.pt')")
    assert not user.doubts("--code", ".", "--checkpoint", "models", "--", "python3", "t.py")


def test_items_with_one_checkpoint_directory_are_refused(user: User) -> None:
    text = "tasks: {t: {foreach: [a, b], checkpoint: {path: out}, run: 'true'}}"
    user.write("w.yaml", text)
    assert "add ${{ item }} to `checkpoint.path`" in user.ffd("run", "w.yaml", code=2)
    assert not user.doubts("w.yaml", "--code", ".")
    user.write("w.yaml", text.replace("run:", "accept_doubts: [item_checkpoints], run:"))
    assert not user.doubts("w.yaml")


def test_a_queued_training_keeps_its_directory_from_the_same_command(user: User) -> None:
    def submit(*options: str, code: int = 0) -> str:
        return user.ffd("submit", "--name", "t", "--checkpoint", "out", *options, "--", "python3", "t.py", code=code)

    user._start(["daemon", "run"])
    user.write("t.py", "import time\ntime.sleep(600)")
    submit()
    assert "submit with --after t.1" in submit(code=7)
    submit("--after", "t.1")
    user.ffd("cancel", "t.2", "t.1")


def test_an_idempotency_key_ignores_what_ffd_generates(user: User) -> None:
    def submit(*options: str, word: str = "a b{s}", code: int = 0) -> str:
        sweep = ("--sweep", "s=1,2", "--regex", "(?P<x>.+)")
        return user.ffd("submit", "--idempotency-key", "k", *sweep, *options, "--", "echo", word, code=code)

    user._start(["daemon", "run"])
    user.write("t.py")
    submit("--minimize", "x")
    for name in ("logs", "wandb"):  # Trials get these directories from set-up commands.
        (user.home / "work" / name).mkdir()
        assert "echo.1" in submit("--minimize", "x")
    assert "the labels" in submit("--maximize", "x", code=7)
    assert "the workflow definition" in submit("--minimize", "x", word="a  b{s}", code=7)
    assert "the workflow definition" in submit("--minimize", "x", "--timeout", "1h", code=7)
    user.write("t.py", "edited")
    assert "the code snapshot" in submit("--minimize", "x", code=7)
    assert "echo.2" not in user.ffd("ls")


@for_releases(*since("0.4.0"))
def test_a_key_of_an_earlier_release_still_matches(user: User, version: str) -> None:
    with contextlib.chdir(user.home):
        install(unpack_release(version, user.home / "release"))
    release = user.home / "site"
    start = f"import sys; sys.path.insert(0, {str(release)!r}); from ffd.cli.main import main; main()"
    user.write(".env", "A=1")
    sweep = ("--sweep", "s=1,2", "--regex", "(?P<x>.+)", "--minimize", "x")
    jobs = {"echo.1": ("--", "echo", "hi"), "echo.2": (*sweep, "--", "echo", "{s}")}
    jobs["echo.3"] = ("--regex", "(?P<x>.+)", "--minimize", "x", "--", "echo", "1")
    jobs["echo.4"] = ("--regex", "(?P<x>.+)", "--", "echo", "1")
    current = user.environment
    user.environment = {**current, "PYTHONPATH": str(release)}
    user._start(["daemon", "run"])
    user.environment = current
    for handle, words in jobs.items():
        first = user._python("-c", start, "submit", "--idempotency-key", handle, *words)
        assert handle in first.stdout
        user.ffd("wait", handle)
    user.close()

    user._start(["daemon", "run"])
    for handle, words in jobs.items():
        assert handle in user.ffd("submit", "--idempotency-key", handle, *words)
    assert "echo.5" not in user.ffd("ls")


def test_a_job_script_hides_that_its_program_was_killed(user: User) -> None:
    user.write("train.py", "import os; os.kill(os.getpid(), 9)")
    user.write("job.sh", "python3 train.py; echo done")
    [(kind, text)] = user.doubts("--", "bash", "job.sh").items()
    assert kind == "uncaught_exception" and "(Killed: python3 train.py)" in text


def test_a_job_script_hides_a_crash_and_drops_the_swept_values(user: User) -> None:
    user.write("train.py", "print('loss 0.8312')\nraise RuntimeError('CUDA out of memory')")
    user.write("train.sh", "python3 train.py 2>&1 | tee train.log\necho done")
    job = (
        "--sweep",
        "lr=1,2",
        "--regex",
        r"^loss (?P<loss>\S+)",
        "--minimize",
        "loss",
        "--",
        "bash",
        "train.sh",
        "{lr}",
    )
    doubts = user.doubts(*job)
    assert "(RuntimeError: CUDA out of memory)" in doubts["uncaught_exception"]
    assert "all 2 ranked trials have the same loss (0.8312)" in doubts["equal_trials"]
    assert list(user.doubts("--accept-doubt", "uncaught_exception", *job)) == ["equal_trials"]


@pytest.mark.parametrize("store", ["false", "true"])
def test_artifacts_are_compared_with_those_of_earlier_runs(user: User, store: str) -> None:
    user.write("shards/.gitkeep")
    user.write("sdk.py", "import ffd, os\nffd.params()\nos.path.exists('s') or open('s', 'w')")
    workflow = """
params: {n: 4, lr: 1}
tasks:
  fetch: {run: 'test -e f || seq ${{ params.n }} >f', artifacts: {a: {path: f, STORE}}}
  count: {run: 'seq ${{ params.n }} >c', artifacts: {a: {path: c, STORE}}}
  derive: {needs: [count], run: test -e d || cp c d, artifacts: {a: {path: d, STORE}}}
  shard: {run: 'for i in $(seq ${{ params.n }}); do echo >shards/$i; done', artifacts: {a: {path: shards, STORE}}}
  sdk: {run: python3 sdk.py, artifacts: {a: {path: s, STORE}}}
  fill: {foreach: [1, 2], max_parallel: 1,
    run: 'mkdir -p all; cp -u w.yaml all/${{ item }}', artifacts: {a: {path: all}}}
"""
    user.write("w.yaml", workflow.replace("STORE", f"store: {store}"))

    def doubted(*words: str) -> dict[str, str]:
        user.ffd("run", "w.yaml", *words)
        return {each["task"]: each["text"] for each in json.loads(user.ffd("get", "@latest", "-o", "json"))["doubts"]}

    assert doubted() == doubted() == {}
    assert set(doubted("-p", "lr=2")) == {"sdk"}
    for _ in range(2):
        assert set(doubted("-p", "n=5")) == {"fetch", "derive", "sdk"}


def test_a_matrix_of_integers_and_floats_needs_no_quotes(user: User) -> None:
    user.write("w.yaml", "tasks: {t: {run: 'echo ${{ matrix.c }}', matrix: {c: [0.001, 1]}}}")
    assert user.ffd("lint", "w.yaml").strip() == "w.yaml: valid"
