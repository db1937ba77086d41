"""A cached result is reused only if the files that its task read and wrote are unchanged."""

import os
import random
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.recorded_reads import changed_files, hits, write
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory, succeed
from support.forked_cli import run_ffd
from support.waiting import eventually

from ffd.daemon.checks import write_records

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.slow, pytest.mark.safety]

PYTHON = shlex.quote(sys.executable) + " -B"
STEPS_COUNT = 12
PREPARE = """
import os, sys, {module} as module
raw = os.popen("cat " + sys.argv[1] + "/raw*").read()  # like a native library, which the recorder does not see
open(sys.argv[1] + "/rows.csv", "w").write(f"{{raw}} {{module.x}}\\n" * int(sys.argv[2]))
print("rows=" + sys.argv[2], file=open(os.environ["FFD_OUTPUT"], "a"))
"""
TRAIN = "import sys; open('model.pt', 'w').write(open('data/rows.csv').read() + str(sys.argv) + '{edit}')"
COMMANDS = {
    "prepare": (f"{PYTHON} prepare.py data {{n}}", "data/rows.csv"),
    "train": (f"{PYTHON} train.py {{rows}} {{lr}}", "model.pt"),
    "score": ("cat model.pt >score.txt", "score.txt"),
}
CHOICES = {"n": [2, 3], "lr": [1, 2], "module": ["a", "b"], "x": [1, 2], "edit": [1, 2], "raw": ["1", "2", "12", "13"]}


def cli(daemon, *words):
    return run_ffd(*words, env={"HOME": str(Path.cwd().parent), "FFD_ADDRESS": daemon.address}).stdout


def warnings(daemon, run):
    return re.findall(
        r"Not recorded: [\w/.]+|could not record all of \w+", cli(daemon, "events", run.handle, "-o", "jsonl")
    )


def project_files(state):
    code = {"prepare.py": PREPARE.format(**state), "train.py": TRAIN.format(**state)}
    shards = {f"data/raw{number}.csv": text for number, text in enumerate(state["raw"])}
    return code | shards | {f"{state['module']}.py": f"x = {state['x']}"}


def uncached_score(state, directory):
    write({directory / name: text for name, text in project_files(state).items()})
    script = "\n".join(command.format(rows=state["n"], **state) for command, _ in COMMANDS.values())
    subprocess.run(["sh", "-ec", script], cwd=directory, env=os.environ | {"FFD_OUTPUT": os.devnull}, check=True)
    return (directory / "score.txt").read_text()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("has_artifacts", [False, True])
@pytest.mark.parametrize("seed", range(5))
def test_any_sequence_of_changes_gives_the_uncached_result(daemon, tmp_path_factory, seed, has_artifacts):
    values = {"n": "${{ params.n }}", "lr": "${{ params.lr }}", "rows": "${{ tasks.prepare.outputs.rows }}"}
    tasks = {name: {"run": command.format(**values), "cache": True} for name, (command, _) in COMMANDS.items()}
    tasks["prepare"]["outputs"] = {"rows": "int"}
    tasks["score"]["needs"] = ["train"]
    for name, (_, path) in COMMANDS.items() if has_artifacts else ():
        tasks[name]["artifacts"] = {"out": {"path": path}}

    rng = random.Random(seed)
    history = [{name: choices[0] for name, choices in CHOICES.items()}]
    files = {}
    for _ in range(STEPS_COUNT):
        state = history[-1]
        for name in files.keys() - project_files(state).keys():
            os.remove(name)
        write(dict(project_files(state).items() - files.items()))
        files = project_files(state)
        header = {"name": f"p{seed}", "params": {"n": state["n"], "lr": state["lr"]}}
        assert not succeed(daemon, tasks, **header).doubts, history
        assert Path("score.txt").read_text() == uncached_score(state, tmp_path_factory.mktemp("plain")), history

        run = succeed(daemon, tasks, **header)
        assert (hits(run), list(run.doubts), warnings(daemon, run)) == (set(tasks), [], []), history
        name = rng.choice(["n", "raw", *CHOICES])
        changed = state | {name: rng.choice([value for value in CHOICES[name] if value != state[name]])}
        history.append(rng.choice(history) if rng.random() < 0.3 else changed)


WRITERS = {  # whether going back finds the file overwritten
    "redirection": ("echo $N >a.out", True),
    "script": ("sh b.sh", True),
    "argument": ("echo $N | tee c", True),
    "directory": ("sh save.sh d model", True),
    "native": (f"{PYTHON} e.py", True),
    "computed": (f"{PYTHON} f.py", True),
    "separate": ("sh save.sh models $N.pt >train.log", False),
    "joined": (f"{PYTHON} h.py", True),
    "opened_settings": (f"{PYTHON} k.py", True),
    "named_settings": ("sh l.sh l.yaml", True),
    "settings_directory": (f"{PYTHON} m.py", True),
    "log": (f"{PYTHON} i.py >i.out", False),
    "beside": ("echo 1 >vocabulary.txt; echo $N >rows.out", True),
    "logging": ("echo $N >j.txt; echo $N >>j.log; echo $N >>j.out", True),
    "tee": ("echo $N | tee -a tee.csv", False),
    "same": ("echo 1 >same.txt", False),
    "appended": (f"echo $N >>all.csv; {PYTHON} g.py", False),
}
SCRIPTS = {
    "save.sh": 'mkdir -p "$1"; echo $N $$ | tee "$1/$2"',
    "b.sh": "echo $N >b",
    "e.py": "import os; os.system('echo $N | tee ' + 'e.pt')",
    "f.py": "import os; open(chr(102), 'w').write(os.environ['N'])",
    "h.py": "import os; os.system('sh save.sh %s %s' % ('joined', 'h.pt'))",
    "i.py": "import os; os.system('sh save.sh %s $N.pt' % 'own')",
    "k.py": "import os; os.system('echo $N | tee ' + open(chr(107) + '.yaml').read().split()[1])",
    "k.yaml": "out: k.parquet",
    "l.sh": 'echo $N | tee "$(cut -c6- "$1")"',
    "l.yaml": "out: l.parquet",
    "m.py": "import os; os.system('sh save.sh %s %s' % (open('m.toml').read().split()[2], 'm' + '.pt'))",
    "m.toml": 'out = "trained"',
    "g.py": "import os; open('g.csv', 'a').write(os.environ['N'])",
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("cache", [True, {"rerun_on_change": False}])
def test_going_back_acts_only_on_overwritten_files(daemon, cache):
    def run_with(n):
        return succeed(
            daemon, {name: {"run": run, "env": {"N": n}, "cache": cache} for name, (run, _) in WRITERS.items()}
        )

    write(SCRIPTS)
    run_with("1")
    run_with("2")
    daemon.stop()
    anyio.run(daemon.start)
    run = run_with("1")
    overwritten = {name for name, (_, is_overwritten) in WRITERS.items() if is_overwritten}
    doubted = {doubt.partition(":")[0] for doubt in run.doubts}
    assert (WRITERS.keys() - hits(run), doubted) == ((overwritten, set()) if cache is True else (set(), overwritten))


@pytest.mark.parametrize(
    "command", [("run",), ("run", "--progress", "tty"), pytest.param(("submit", "--wait"), marks=pytest.mark.full)]
)
def test_the_progress_says_why_a_task_runs_again_and_its_advice_gives_a_hit(daemon, command):
    name = f"again-{command[-1].strip('-')}"  # The cases share a daemon.

    def progress(n, fields=""):
        task = "{cache: true, run: 'echo ${{ params.n }} >last.json'" + fields + "}"
        write({"w.yaml": f"name: {name}\nparams: {{n: 0}}\ntasks: {{train: {task}}}"})
        env = {"HOME": str(Path.cwd().parent), "FFD_ADDRESS": daemon.address, "COLUMNS": "500"}
        done = run_ffd(*command, "w.yaml", "-p", f"n={n}", env=env)
        assert done.returncode == 0, done.stderr
        return re.findall("train runs again: (.*)", done.stderr)

    assert progress(1) == []
    assert progress(2) == [f"the value of `params.n` changed since {name}.1"]
    [reason] = progress(1)
    assert "wrote last.json, which was since changed or deleted" in reason
    advice = re.search("`(accept_doubts: .*)`", reason)[1]
    assert progress(2, f", {advice}") == []
    assert Path("last.json").read_text() == "1\n"


@pytest.mark.parametrize("fields", [{}, {"foreach": [0, 1]}, {"gang": {"replicas": 2}}])
def test_an_output_is_made_again_after_a_failed_run_or_a_person_has_changed_it(daemon, fields):
    def run_with(n):
        task = {"run": f"N={n} sh save.sh out rows$FFD_ITEM; [ {n} = 1 ]", "cache": True}
        return submit(daemon, {"t": task | fields}, fail_fast=False).wait(WAIT_S)

    write(SCRIPTS)
    for n in (1, 2, 1):
        run_with(n)
    assert {path.read_text()[0] for path in Path("out").iterdir()} == {"1"}
    write(dict.fromkeys(Path("out").iterdir(), "mine"))
    assert not run_with(1).doubts and {path.read_text()[0] for path in Path("out").iterdir()} == {"1"}
    made = {path: path.read_text() for path in Path("out").iterdir()}
    assert not run_with(1).doubts and made == {path: path.read_text() for path in made}
    os.remove("out/rows0" if "foreach" in fields else next(Path("out").iterdir()))
    run_with(1)
    assert len(os.listdir("out")) == len(fields.get("foreach", [0]))


@pytest.mark.ci_cases(2)
@pytest.mark.parametrize("max_parallel", [1, 3])
@pytest.mark.parametrize("seed", range(2))
def test_a_sweep_reruns_only_its_overwritten_items_in_any_order(daemon, seed, max_parallel):
    script = "import sys\nfor name in 'out/' + sys.argv[1], 'last.json': open(name, 'w').write(' '.join(sys.argv[1:]))"
    write({"fit.py": f"{script}\nopen('ran.log', 'a').write(sys.argv[1])"})
    rng = random.Random(seed)
    steps = [("abc", 1), ("cb", 2), ("abc", 1)]
    steps += [(rng.sample("abcd", rng.randint(2, 4)), rng.randint(1, 2)) for _ in range(6)]
    on_disk = {}
    for items, n in steps:
        write({"ran.log": "", "out/.keep": ""})
        task = {"foreach": list(items), "run": f'{PYTHON} fit.py "${{{{ item }}}}" {n}', "cache": True}
        assert not succeed(daemon, {"fit": task | {"max_parallel": max_parallel}}).doubts
        assert set(Path("ran.log").read_text()) == {item for item in items if on_disk.get(item) != n}, steps
        on_disk |= dict.fromkeys(items, n)


def test_going_back_runs_a_task_again_even_if_it_also_adds_rows(daemon):
    scripts = {
        "db": "sqlite3.connect('all.db').executescript(f'create table if not exists r(n); insert into r values({n})')",
        "listed": "old = json.load(open('all.json')); json.dump([*old, n], open('all.json', 'w'))",
        "grown": "old = open('all.csv').read(); open('all.csv', 'w').write(old + n)",
    }
    scripts["tracked"] = scripts["db"].replace("all.db", "runs.db") + "; open(f'model{n}.pt', 'w').write(n)"
    scripts["side"] = "open('scores.csv', 'a').write(n); open('last.json', 'w').write(n)"
    scripts["shell"] = "import os; os.system(f'echo {n} >>counts.csv; echo {n} >scratch.txt')"
    write({f"{name}.py": f"import json, sqlite3, sys; n = sys.argv[1]; {text}" for name, text in scripts.items()})
    write({"all.json": "[]", "all.csv": ""})
    for n in (1, 2, 1):
        run = succeed(daemon, {name: {"run": f"{PYTHON} {name}.py {n}", "cache": True} for name in scripts})
    assert (hits(run), list(run.doubts)) == ({"grown", "tracked"}, [])
    assert Path("last.json").read_text() == "1" and Path("scratch.txt").read_text() == "1\n"


def test_overlapping_runs_keep_their_own_files_in_one_directory(daemon):
    def start(n):
        return submit(daemon, {"t": {"run": f"N={n} sh fit.sh models", "cache": True}})

    write({"fit.sh": "mkdir -p $1; echo half >$1/$N.pt; until [ -e .go$N ]; do sleep 0.02; done; echo all >$1/$N.pt"})
    runs = {n: start(n) for n in (1, 2)}
    eventually(lambda: len(list(Path().glob("models/*"))) == 2)
    for n, run in runs.items():
        write({f".go{n}": ""})
        run.wait(WAIT_S, check=True)
    assert [hits(start(n).wait(WAIT_S)) for n in runs] == [{"t"}, {"t"}]


def test_the_records_are_bounded_and_survive_damage(tmp_path, monkeypatch):
    monkeypatch.setattr(write_records, "RECORDS_COUNT", 3)
    monkeypatch.setattr(write_records, "PRUNE_INTERVAL_COUNT", 1)
    records = write_records.WriteRecords(tmp_path / "records")
    for damage in (b"", b"\0" * 9, b'{"a":{"ver', b'{"\xff":{}}', b"[]", b'{"a":{"run":1}}'):
        with records.edit((damage,)) as seen:
            seen["a"] = write_records.SeenFile()
        for path in tmp_path.glob("records/*"):
            path.write_bytes(damage)
        assert records.load((damage,)) == {}
    assert len(list(tmp_path.glob("records/*"))) == 3


@pytest.mark.parametrize("directory", ["out", "data"])
def test_tasks_that_write_to_one_directory_settle(daemon, directory):
    write(SCRIPTS | {"data/raw.csv": "1"})
    tasks = {
        "a": {"run": f"sh save.sh {directory} a.csv", "cache": True},
        "b": {"run": f"sh save.sh {directory} $$.pt", "cache": True, "needs": ["a"]},
        "c": {"run": f"sh save.sh {directory} c.csv", "needs": ["b"]},
    }
    for edit in ("", " "):
        write({"save.sh": SCRIPTS["save.sh"] + edit})
        for expected in (set(), {"a", "b"}, {"a", "b"}):
            run = succeed(daemon, tasks)
            assert (hits(run), list(run.doubts), warnings(daemon, run)) == (expected, [], [])


def test_an_old_file_that_a_later_task_keeps_rewriting_ends_in_a_warning(daemon):
    write(SCRIPTS | {"out/c": "old"})
    tasks = {"a": {"run": "sh save.sh out a", "cache": True}, "c": {"run": "sh save.sh out c", "needs": ["a"]}}
    runs = [succeed(daemon, tasks) for _ in range(4)]
    assert hits(runs[3]) == {"a"} and set(warnings(daemon, runs[2])) == {"Not recorded: out/c"}


def test_missing_code_is_a_miss(daemon):
    write({"t.py": "import a", "a.py": "", "src/a.py": "", "src/b.py": ""})
    tasks = {"t": {"run": f"{PYTHON} t.py", "cache": True}, "tree": {"run": "ls src", "cache": True}}
    succeed(daemon, tasks)
    os.remove("a.py")
    shutil.move("src/a.py", "src/b.py")
    run = submit(daemon, tasks, fail_fast=False).wait(WAIT_S)
    assert changed_files(run) == {"t": "a.py", "tree": "src"} and run["t"].state == "failed"


def test_a_deleted_file_beside_the_outputs_prevents_no_rerun_after_an_edit(daemon):
    script = "import os, sys; os.listdir(sys.argv[1]); open(sys.argv[1] + '/new.pt', 'w').write('{}')"
    write({"t.py": script.format(1), "models/old.pt": "old"})
    tasks = {"t": {"run": f"{PYTHON} t.py models", "cache": True}}
    succeed(daemon, tasks)
    os.remove("models/old.pt")
    run = succeed(daemon, tasks)
    assert hits(run) == {"t"} and "is missing" in run.doubts[0]
    write({"t.py": script.format(2)})
    assert not succeed(daemon, tasks).doubts and Path("models/new.pt").read_text() == "2"
