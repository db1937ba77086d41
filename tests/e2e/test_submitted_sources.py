"""A job without `code` runs the code and settings that were submitted, in the user's directory."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from support.e2e.staging import WAIT_S, causes, daemon, submit, submit_directory
from support.forked_cli import run_ffd
from support.waiting import eventually

from ffd import connect

__all__ = ["daemon", "submit_directory"]  # fixtures

pytestmark = [pytest.mark.process, pytest.mark.slow]
WAIT = "touch started; until [ -e go ]; do sleep 0.02; done"
WAIT_IN_PYTHON = "import os, time\nopen('started', 'w').close()\nwhile not os.path.exists('go'): time.sleep(0.02)\n"
LARGE_SCRIPT = "# too large to be stored\n" * 100_000
SPAWN = """import multiprocessing
def work():
    import model
    print(model.W, '@', open('conf/a.yaml').read())
if __name__ == '__main__':
    worker = multiprocessing.get_context('spawn').Process(target=work)
    worker.start()
    worker.join()
"""
# Each @ is `old` at submission, and `new` afterwards.
PROJECT = {
    "model.py": "W = '@'",
    "train.py": "import model, pathlib\nprint(model.W, '@', pathlib.Path('conf/a.yaml').read_text())",
    "spawn.py": SPAWN,
    "tool": "#!/usr/bin/env python3\nimport model\nprint(model.W, '@')",
    "conf/a.yaml": "@",
    "conf/b.json": '"@"',
    "hparams.json": '"@"',
    "prompt.j2": "@",
    "pkg/__init__.py": "",
    "pkg/main.py": "import model\ndef main(): print(model.W, '@')\nif __name__ == '__main__': main()",
    "jobs/run.sh": '#!/bin/sh\necho @; cd "$(dirname "$0")/.."; python3 train.py',
    "jobs/path.sh": "export PYTHONPATH=pkg\npython3 train.py",
    "jobs/outer.sh": 'sh "$(dirname "$0")/run.sh"',
    "sources.sh": ". ./env.sh\necho $VERSION; sh jobs/outer.sh",
    "reads.sh": 'python3 -c 1\necho "$(cat prompt.txt)"',
    "env.sh": "VERSION=@",
    "shows.sh": "cat env.sh | cut -d= -f2",
    "prompt.txt": "@",
    "Makefile": "all:\n\t@echo @",
    "driver.py": "import subprocess\nsubprocess.run(['sh', 'jobs/' + 'run.sh'])",
    "parent.py": "import subprocess, sys\nsubprocess.run([sys.executable, '-u', 'tr' + 'ain.py'], check=True)",
    "bare.py": "import subprocess, sys\nsubprocess.run([sys.executable, '-u', 'tr' + 'ain.py'], env={})",
}


def write(files: dict[str, str], version: str = "@") -> None:
    for name, text in files.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text.replace("\t@", "\t\0").replace("@", version).replace("\0", "@") + "\n")
        Path(name).chmod(0o700)


def ffd(daemon, *words: str) -> str:
    env = {**os.environ, "HOME": str(Path.cwd().parent), "FFD_ADDRESS": daemon.address}
    return run_ffd(*words, env=env, merges_stderr=True).stdout


def page_of(daemon, run) -> dict:
    run.wait(WAIT_S)
    return json.loads(ffd(daemon, "get", run.handle, "-o", "json"))


def printed(daemon, run, task: str = "t") -> list[str]:
    """Return the words that a task's program printed, once the run has succeeded without a doubt."""
    page = page_of(daemon, run)
    log = ffd(daemon, "logs", f"{run.handle}/{task}")
    assert (page["state"], page["doubts"]) == ("succeeded", []), log
    return [word for line in log.splitlines() if not line.startswith("ffd: ") for word in line.split()]


def doubts_of(daemon, run) -> list[str]:
    page = page_of(daemon, run)
    assert page["state"] == "succeeded"
    return [doubt["kind"] for doubt in page["doubts"]]


class Queue:
    """Occupies all GPUs, so that the submitted runs wait until `release`."""

    def __init__(self, daemon) -> None:
        self._daemon = daemon
        wait = ["python3", "-c", WAIT_IN_PYTHON]
        self._blocker = submit(daemon, {"t": {"command": wait, "resources": {"gpus": 2}, "gang": {"replicas": 2}}})
        eventually(Path("started").exists)

    def submit(self, task: dict):
        return submit(self._daemon, {"t": {**task, "resources": {"gpus": 2}}})

    def release(self) -> None:
        Path("go").touch()
        self._blocker.wait(WAIT_S, check=True)


@pytest.mark.safety
def test_queued_tasks_run_the_submitted_text(daemon):
    forms = [
        {"run": "python3 train.py"},
        {"command": ["python3", "-u", os.path.abspath("train.py")]},
        {"run": "python3 spawn.py"},
        {"run": "./tool"},
        {"run": "python3 -m pkg.main"},
        {"call": "pkg.main:main"},
        {"run": "python3 -c \"import json; print(json.load(open('conf/b.json')))\""},
        {"run": "python3 -c \"print(open('hparams.json').read()[1:4], open('prompt.j2').read())\""},
        {"run": "python3 parent.py"},
        {"run": "python3 parent.py", "cache": {}},
        {"run": "bash jobs/run.sh"},
        {"run": "cd jobs && ./run.sh"},
        {"command": ["sh", "-c", ". jobs/path.sh"]},
        {"run": "PYTHONPATH=pkg python3 train.py"},
        {"run": "sh jobs/outer.sh"},
        {"run": "bash sources.sh"},
        {"run": "python3 -c \"print(open('prompt.txt').read())\""},
    ]
    write(PROJECT, "old")
    queue = Queue(daemon)
    runs = [queue.submit(task) for task in forms]
    write(PROJECT, "new")
    queue.release()
    for task, run in zip(forms, runs, strict=True):
        assert set(printed(daemon, run)) == {"old"}, task
        assert "changed after submission; this task runs the submitted text" in ffd(daemon, "logs", run.handle)
    eventually(lambda: not list(Path().rglob(".ffd-*")))
    # No bytecode of the submitted text is left for the edited files.
    assert set(printed(daemon, submit(daemon, {"t": forms[0]}))) == {"new"}


def test_a_command_can_ask_for_the_current_files(daemon):
    write(PROJECT, "old")
    queue = Queue(daemon)
    forms = [
        {"command": ["env", "FFD_CURRENT_FILES=1", "python3", "train.py"]},
        {"run": "true && FFD_CURRENT_FILES=1 python3 parent.py"},
    ]
    runs = [queue.submit(task) for task in forms]
    write(PROJECT, "new")
    queue.release()
    assert [set(printed(daemon, run)) for run in runs] == [{"new"}, {"new"}]


@pytest.mark.full
def test_each_of_ten_queued_jobs_runs_its_own_version(daemon):
    queue = Queue(daemon)
    runs = []
    for version in range(10):
        write(PROJECT, f"v{version}")
        runs.append(queue.submit({"run": "sh jobs/run.sh"}))
    queue.release()
    assert [set(printed(daemon, run)) for run in runs] == [{f"v{version}"} for version in range(10)]


@pytest.mark.full
@pytest.mark.safety
def test_a_task_fails_if_the_text_cannot_be_supplied_and_a_retry_takes_the_edit(daemon):
    commands = {"sh shows.sh": "env.sh", "cat conf/a.yaml": "a.yaml", "python3 -I ./tool": "tool"}
    commands["sh reads.sh"] = "prompt.txt"
    commands["python3 -c 'import sys; print(sys.stdin.read())' < prompt.txt"] = "prompt.txt"
    commands["python3 driver.py"] = "run.sh"
    commands["python3 bare.py"] = "train.py"
    commands["for seed in 1; do python3 -E train.py; done"] = "train.py"
    commands["python3 -c 1; env -u PYTHONPATH python3 train.py"] = "train.py"
    if shutil.which("make"):
        commands["make"] = "Makefile"
    write(PROJECT | {"tool": "#!/usr/bin/env python3\nprint('@')"}, "old")
    queue = Queue(daemon)
    runs = {command: queue.submit({"run": command}) for command in commands}
    write(PROJECT | {"tool": "#!/usr/bin/env python3\nprint('@')"}, "new")
    queue.release()
    for command, run in runs.items():
        assert page_of(daemon, run)["state"] == "failed", command
        kind, message = causes(daemon, run)["t"]
        assert kind == "input" and commands[command] in message.partition(" changed after submission")[0]
        ffd(daemon, "retry", run.handle)
        assert "new" in printed(daemon, run)


@pytest.mark.safety
@pytest.mark.parametrize("is_lost_in_queue", [True, False])
def test_a_task_fails_if_the_submitted_text_is_unreadable_and_its_code_was_edited(daemon, is_lost_in_queue):
    write({"a.py": "print('@')", "b.py": "print('same')"}, "old")
    queue = Queue(daemon)
    gate = "echo >>began; until [ -e lost ]; do sleep 0.02; done"
    edited, same = (queue.submit({"run": f"{gate}; python3 {name}"}) for name in ("a.py", "b.py"))
    write({"a.py": "print('@')"}, "new")
    if not is_lost_in_queue:
        queue.release()
        eventually(lambda: Path("began").exists() and Path("began").read_text() == "\n\n")
    (packs,) = daemon.state.rglob("packs")
    packs.rename(packs.with_name("unreachable"))
    try:
        Path("lost").touch()
        queue.release()
        assert page_of(daemon, edited)["state"] == "failed" and printed(daemon, same) == ["same"]
    finally:
        packs.with_name("unreachable").rename(packs)
    kind, message = causes(daemon, edited)["t"]
    assert kind == "input" and "a.py changed after submission" in message


def test_a_script_that_skips_the_edited_program_does_not_fail(daemon):
    write(PROJECT, "old")
    queue = Queue(daemon)
    run = queue.submit({"run": "[ -e go ] || python3 train.py"})
    write(PROJECT, "new")
    queue.release()
    page = page_of(daemon, run)
    assert (page["state"], [doubt["kind"] for doubt in page["doubts"]]) == ("succeeded", ["edited_file"])


def test_a_restart_gives_a_waiting_job_the_edits_in_its_place(daemon):
    write(PROJECT, "old")
    queue = Queue(daemon)
    task = {"run": "[ $FFD_RANK = 1 ] || python3 train.py >> order.txt", "gang": {"replicas": 2}}
    runs = [queue.submit(task), queue.submit(task)]
    write(PROJECT, "fix")
    assert "keeps its place" in ffd(daemon, "restart", runs[0].handle)
    write(PROJECT, "new")
    queue.release()
    assert [page_of(daemon, run)["state"] for run in runs] == ["succeeded"] * 2
    assert Path("order.txt").read_text().split() == ["fix"] * 3 + ["old"] * 3


def test_a_restart_of_a_later_task_leaves_the_running_one_alone(daemon):
    write(PROJECT, "old")
    run = submit(daemon, {"first": {"run": f"echo ran; {WAIT}"}, "t": {"needs": ["first"], "run": "python3 train.py"}})
    eventually(Path("started").exists)
    write(PROJECT, "fix")
    ffd(daemon, "restart", f"{run.handle}/t")
    Path("go").touch()
    assert (printed(daemon, run), printed(daemon, run, "first")) == (["fix"] * 3, ["ran"])


def test_a_retry_in_a_running_fan_out_takes_the_edit_and_says_that_versions_are_mixed(daemon):
    write({"t.py": "import sys; sys.exit(int(sys.argv[1]))"})
    tasks = {"other": {"run": WAIT}, "t": {"run": "python3 t.py $FFD_ITEM", "foreach": "range(2)"}}
    run = submit(daemon, tasks, fail_fast=False)
    eventually(lambda: ffd(daemon, "events", run.handle, "-o", "jsonl").count('"ItemEnded"') == 2)
    write({"t.py": "print('fixed')"})
    ffd(daemon, "retry", f"{run.handle}/t")
    Path("go").touch()
    page = page_of(daemon, run)
    assert (page["state"], [doubt["kind"] for doubt in page["doubts"]]) == ("succeeded", ["kept_result"])


def test_an_edited_file_does_not_hide_that_versions_are_mixed(daemon):
    write({"t.py": "import sys; sys.exit(int(sys.argv[1]))", "big.sh": LARGE_SCRIPT})
    tasks = {"other": {"run": WAIT}, "t": {"run": "sh big.sh; python3 t.py $FFD_ITEM", "foreach": "range(2)"}}
    run = submit(daemon, tasks, fail_fast=False)
    eventually(lambda: ffd(daemon, "events", run.handle, "-o", "jsonl").count('"ItemEnded"') == 2)
    write({"t.py": "print('fixed')"})
    ffd(daemon, "suspend", run.handle)
    ffd(daemon, "retry", f"{run.handle}/t")
    write({"big.sh": LARGE_SCRIPT + "echo edited"})
    ffd(daemon, "resume", run.handle)
    Path("go").touch()
    assert sorted(doubt["kind"] for doubt in page_of(daemon, run)["doubts"]) == ["edited_file", "kept_result"]


def test_an_item_that_still_runs_the_earlier_text_mixes_versions(daemon):
    write({"t.py": f"import sys\nif sys.argv[1] == '1': sys.exit(1)\n{WAIT_IN_PYTHON}"})
    run = submit(daemon, {"t": {"run": "python3 t.py $FFD_ITEM", "foreach": "range(2)"}}, fail_fast=False)
    eventually(lambda: Path("started").exists() and '"ItemEnded"' in ffd(daemon, "events", run.handle, "-o", "jsonl"))
    write({"t.py": "open('go', 'w').close()"})
    ffd(daemon, "retry", f"{run.handle}/t")
    assert [doubt["kind"] for doubt in page_of(daemon, run)["doubts"]] == ["kept_result"]


def test_a_second_retry_with_the_same_edit_mixes_versions_too(daemon):
    write({"t.py": "import sys; sys.exit(int(sys.argv[1]))"})
    task = {"run": "python3 t.py $FFD_ITEM", "foreach": "range(2)"}
    run = submit(daemon, {"other": {"run": WAIT}, "a": task, "b": task}, fail_fast=False)
    eventually(lambda: ffd(daemon, "events", run.handle, "-o", "jsonl").count('"ItemEnded"') == 4)
    write({"t.py": "print('fixed')"})
    for name in "ab":
        ffd(daemon, "retry", f"{run.handle}/{name}")
    Path("go").touch()
    doubts = page_of(daemon, run)["doubts"]
    assert sorted((each["task"], each["kind"]) for each in doubts) == [("a", "kept_result"), ("b", "kept_result")]


def test_a_restart_of_a_whole_fan_out_mixes_nothing(daemon):
    write({"t.py": f"import sys\nopen('ran' + sys.argv[1], 'w').close()\n{WAIT_IN_PYTHON}"})
    run = submit(daemon, {"t": {"run": "python3 t.py $FFD_ITEM", "foreach": "range(2)"}})
    eventually(lambda: len(list(Path().glob("ran?"))) == 2)
    write({"t.py": "print('fixed')"})
    ffd(daemon, "restart", run.handle)
    page = page_of(daemon, run)
    assert (page["state"], page["doubts"]) == ("succeeded", [])


def test_programs_that_archive_or_cache_their_sources_still_work(daemon):
    archive = "import tarfile\nwith tarfile.open('code.tar', 'w') as file: file.add('model.py')"
    write({"model.py": "W = 1", "test_w.py": "def test(): assert True", "archive.py": archive})
    queue = Queue(daemon)
    run = queue.submit({"run": f"python3 archive.py; {sys.executable} -m pytest -q -p no:cacheprovider"})
    write({"model.py": "W = 'much longer'", "test_w.py": "def test(): assert False"})
    queue.release()
    assert "passed" in printed(daemon, run) and not list(Path().rglob("*.pyc"))


@pytest.mark.safety
def test_a_stash_in_python_keeps_the_edit_on_the_disk_and_out_of_the_job(daemon):
    stash = "def stash(path):\n    text = open(path).read()\n    open(path, 'w').write(text)"
    track = "import dulwich\ndulwich.stash('model.py')\nimport model\nprint(model.W)"
    write(PROJECT | {"dulwich.py": stash, "track.py": track}, "old")
    queue = Queue(daemon)
    run = queue.submit({"run": "python3 track.py"})
    write(PROJECT, "new")
    queue.release()
    assert printed(daemon, run) == ["old"]
    assert Path("model.py").read_text() == "W = 'new'\n"


def test_a_command_in_a_running_task_reads_the_current_files(daemon):
    write(PROJECT, "old")
    run = submit(daemon, {"t": {"run": WAIT}})
    eventually(Path("started").exists)
    write(PROJECT, "new")
    assert ffd(daemon, "exec", run.handle, "--", "python3", "train.py").split() == ["new"] * 3
    Path("go").touch()
    run.wait(WAIT_S, check=True)


def test_an_edit_while_the_program_starts_is_not_taken(daemon):
    write(PROJECT | {"slow.py": f"import os; os.system('true')\n{WAIT_IN_PYTHON}import train"}, "old")
    run = submit(daemon, {"t": {"run": "python3 slow.py"}})
    eventually(Path("started").exists)
    write(PROJECT, "new")
    Path("go").touch()
    assert printed(daemon, run) == ["old"] * 3


def test_an_automatic_retry_of_a_script_keeps_the_submitted_settings(daemon):
    files = {"slow.py": f"{WAIT_IN_PYTHON}assert os.environ['FFD_ATTEMPT'] == '2'"}
    write(PROJECT | files | {"run.sh": "set -e\nexport A=1\npython3 slow.py 2>/dev/null\npython3 train.py"}, "old")
    run = submit(daemon, {"t": {"run": "bash run.sh", "retry": {"max": 1, "backoff": "1ms"}}})
    eventually(Path("started").exists)
    write(PROJECT, "new")
    Path("go").touch()
    words = printed(daemon, run)
    assert words.count("old") == 3 and "new" not in words


def test_a_working_directory_that_git_ignores_is_stored(daemon):
    project = {f"scratch/{name}": text for name, text in PROJECT.items()}
    write(project | {".gitignore": "scratch/"}, "old")
    queue = Queue(daemon)
    run = queue.submit({"run": "python3 train.py", "workdir": "scratch"})
    write(project, "new")
    queue.release()
    assert printed(daemon, run) == ["old"] * 3


def test_deleted_and_moved_code_still_runs(daemon):
    write(PROJECT, "old")
    queue = Queue(daemon)
    runs = [queue.submit({"run": command}) for command in ("python3 -m pkg.main", "sh jobs/run.sh")]
    shutil.rmtree("pkg")
    for name in ("model.py", "train.py", "jobs/run.sh"):
        os.unlink(name)
    write({"model/__init__.py": "W = 'new'"})
    queue.release()
    assert [set(printed(daemon, run)) for run in runs] == [{"old"}, {"old"}]


@pytest.mark.safety
def test_deleted_settings_are_still_found_but_deleted_outputs_are_not(daemon):
    names = ["conf/a.yaml", "conf/db/c.yaml", "out/hparams.yaml", "out/conf/d.yaml"]
    program = f"""import os, pathlib, shutil
for name in {names}:
    if os.path.isdir(os.path.dirname(name)) and pathlib.Path(name).is_file():
        print(name, open(name).read(os.path.getsize(name)))
assert shutil.rmtree.avoids_symlink_attacks"""
    write({"find.py": program, "conf/kept.yaml": "", **dict.fromkeys(names, "@")}, "old")
    queue = Queue(daemon)
    run = queue.submit({"run": "python3 find.py"})
    os.rename("conf/a.yaml", "conf/renamed.yaml")
    shutil.rmtree("conf/db")
    shutil.rmtree("out")
    queue.release()
    assert printed(daemon, run) == ["conf/a.yaml", "old"]


def test_settings_that_the_task_deletes_stay_deleted(daemon):
    write(PROJECT | {"find.py": "import os\nprint(os.path.exists('conf/a.yaml'))"})
    run = submit(daemon, {"t": {"run": "rm conf/a.*; python3 find.py"}})
    assert printed(daemon, run) == ["False"]


@pytest.mark.safety
def test_later_tasks_get_submitted_code_and_what_tasks_wrote(daemon):
    outputs = dict.fromkeys(("by_python.py", "by_shell.py", "by_script.py", "renamed/m.py"), "W = 'stale'")
    files = {
        "make.py": "import os, shutil\nfor name in ('by_python.py', 'best.yaml'): open(name, 'w').write('W = 1')\n"
        "os.system('mkdir tmp; echo W = 1 > tmp/m.py'); shutil.rmtree('renamed'); os.rename('tmp', 'renamed')",
        "make.sh": "echo W = 1 > by_script.py",
        "use.py": "import model, by_python, by_shell, by_script, renamed.m\n"
        "print(model.W, by_python.W + by_shell.W + by_script.W + renamed.m.W, open('best.yaml').read()[-1])",
    }
    write(PROJECT | outputs | files | {"best.yaml": "stale"}, "old")
    write({"wait.py": WAIT_IN_PYTHON})
    first = "python3 make.py; echo W = 1 > by_shell.py; sh make.sh; python3 wait.py"
    run = submit(daemon, {"first": {"run": first}, "t": {"needs": ["first"], "run": "python3 use.py"}})
    eventually(Path("started").exists)
    write(PROJECT, "new")
    Path("go").touch()
    assert printed(daemon, run) == ["old", "4", "1"]


@pytest.mark.parametrize("is_upstream", [True, False])
def test_settings_that_another_program_writes_are_an_output(daemon, is_upstream):
    write(PROJECT, "old")
    native = "name=conf/a; echo tuned > $name.yaml"
    tasks = {"t": {"run": f"{native}; python3 train.py"}}
    if is_upstream:
        tasks = {"first": {"run": native}, "t": {"needs": ["first"], "run": "python3 train.py"}}
    assert printed(daemon, submit(daemon, tasks)) == ["old", "old", "tuned"]


def test_queued_jobs_share_a_file_of_results(daemon):
    add = "import pathlib; p = pathlib.Path('results.yaml'); p.write_text(p.read_text() + 'row\\n')"
    write({"add.py": add, "results.yaml": "head"})
    queue = Queue(daemon)
    whole_cluster = {"run": "[ $FFD_RANK = 1 ] || python3 add.py", "gang": {"replicas": 2}}
    runs = [queue.submit(whole_cluster) for _ in range(3)]
    queue.release()
    for run in runs:
        printed(daemon, run)
    assert Path("results.yaml").read_text().split() == ["head", "row", "row", "row"]


def test_an_edit_is_saved_before_the_program_replaces_the_file(daemon):
    write({"a.yaml": "old", "t.py": "text = open('a.yaml').read(); open('a.yaml', 'w').write(text + 'done')"})
    queue = Queue(daemon)
    run = queue.submit({"run": "python3 t.py"})
    write({"a.yaml": "new"})
    queue.release()
    assert doubts_of(daemon, run) == ["edited_file"]
    assert [Path(name).read_text().split() for name in ("a.yaml", "a.yaml.edited")] == [["old", "done"], ["new"]]


def test_a_saved_edit_does_not_replace_an_earlier_one(daemon):
    program = "text = open('a.yaml').read(); open('a.yaml', 'w').write(text)"
    write({"a.yaml": "old", "a.yaml.edited": "first", "t.py": program})
    queue = Queue(daemon)
    run = queue.submit({"run": "python3 t.py"})
    write({"a.yaml": "second"})
    queue.release()
    assert doubts_of(daemon, run) == ["edited_file"]
    assert [Path(name).read_text().strip() for name in ("a.yaml.edited", "a.yaml.edited.2")] == ["first", "second"]


def test_a_result_of_older_text_is_not_reused_for_the_edited_files(daemon):
    write(PROJECT, "old")
    queue = Queue(daemon)
    task = {"run": "python3 train.py", "cache": True}
    first = queue.submit(task)
    write({"conf/a.yaml": "new"})
    queue.release()
    assert printed(daemon, first) == ["old"] * 3
    assert printed(daemon, queue.submit(task)) == ["old", "old", "new"]


@pytest.mark.parametrize("is_edited", [False, True])
def test_a_program_sees_what_it_sees_in_a_terminal(daemon, is_edited):
    program = """import io, os, pickle, sys, traceback
class Reader: read = open
try: open('missing.yaml')
except OSError: frames = len(traceback.extract_tb(sys.exc_info()[2]))
print(__name__, __file__, __spec__, __package__, type(__loader__).__name__, sys.argv, sys.path[0], os.getcwd(), frames)
print(Reader().read('a.yaml').name, open, open is io.open, pickle.loads(pickle.dumps(open)) is open)
print([name for name in (*sys.modules, *sys.path) if 'submitted' in name.rpartition('/')[2]], sorted(globals()))
"""
    write({"jobs/show.py": program, "a.yaml": "old"})
    expected = subprocess.check_output([sys.executable, "jobs/show.py", "x"], text=True).split()
    queue = Queue(daemon)
    run = queue.submit({"command": [sys.executable, "jobs/show.py", "x"]})
    if is_edited:
        write({"jobs/show.py": "", "a.yaml": "new"})
    queue.release()
    assert printed(daemon, run) == expected


def submit_after(daemon, path: str, earlier):
    ffd(daemon, "submit", path, "--after", earlier.handle)
    return connect(daemon.address).run(Path(path).stem)


def pause_and_edit(edits: dict[str, str]) -> None:
    """Write files while a task is in `WAIT_IN_PYTHON`."""
    eventually(Path("started").exists)
    write(edits)
    Path("go").touch()


@pytest.mark.safety
@pytest.mark.parametrize("link", ["needs", "after"])
def test_an_edit_during_an_earlier_python_step_is_withheld_and_its_output_is_not(daemon, link):
    write(PROJECT | {"wait.py": WAIT_IN_PYTHON, "gen.py": "N = 'stale'"}, "old")
    first = {"run": "name=gen; echo N = 1 > $name.py; python3 wait.py"}
    second = {"run": "python3 train.py; python3 -c 'import gen; print(gen.N)'"}
    if link == "needs":
        run = submit(daemon, {"first": first, "t": {**second, "needs": ["first"]}})
    else:
        Path("second.json").write_text(json.dumps({"tasks": {"t": second}}))
        earlier = submit(daemon, {"gate": {"run": "true", "approve": ["user:a"]}, "t": {**first, "needs": ["gate"]}})
        run = submit_after(daemon, "second.json", earlier)
        ffd(daemon, "approve", f"{earlier.handle}/gate")
    pause_and_edit({"conf/a.yaml": "new", "model.py": "W = 'new'"})
    assert printed(daemon, run) == ["old", "old", "old", "1"]


@pytest.mark.safety
@pytest.mark.parametrize("writer", ["print('late', file=log)", "os.system('echo late >> log.txt')"])
def test_a_later_run_reads_all_of_a_log_that_was_unfinished_at_its_submission(daemon, writer):
    write({"t.py": f"log = open('log.txt', 'a', 1)\nprint('early', file=log)\n{WAIT_IN_PYTHON}{writer}"})
    earlier = submit(daemon, {"t": {"run": "python3 t.py"}})
    eventually(Path("started").exists)
    Path("read.json").write_text(json.dumps({"tasks": {"t": {"run": "python3 -c \"print(open('log.txt').read())\""}}}))
    run = submit_after(daemon, "read.json", earlier)
    Path("go").touch()
    assert printed(daemon, run) == ["early", "late"]


@pytest.mark.safety
@pytest.mark.parametrize("order", [(0, 1), (1, 0)])
def test_a_job_that_rewrites_its_settings_does_not_change_those_of_another(daemon, order):
    write({"t.py": "text = open('a.yaml').read(); open('a.yaml', 'w').write(text); print(text)"})
    runs = []
    for version in ("first", "second"):
        write({"a.yaml": version})
        runs.append(submit(daemon, {"t": {"run": "python3 t.py", "approve": ["user:a"]}}))
    for index in order:
        ffd(daemon, "approve", f"{runs[index].handle}/t")
        runs[index].wait(WAIT_S, check=True)
    assert [ffd(daemon, "logs", run.handle).split().count("first") for run in runs] == [1, 0]
    assert "second\n" in [path.read_text() for path in Path().glob("a.yaml*")]


@pytest.mark.safety
def test_an_edit_after_a_formatter_job_does_not_reach_a_waiting_job(daemon):
    write({"t.py": "print('old')", "format.py": "open('t.py', 'a').write('# formatted')"})
    run = submit(daemon, {"t": {"run": "python3 t.py", "approve": ["user:a"]}})
    submit(daemon, {"t": {"run": "python3 format.py"}}).wait(WAIT_S, check=True)
    write({"t.py": "print('new')"})
    ffd(daemon, "approve", f"{run.handle}/t")
    assert printed(daemon, run) == ["old"]


@pytest.mark.safety
def test_an_edit_during_a_killed_attempt_does_not_reach_the_next(daemon):
    wait = f"{WAIT_IN_PYTHON}if os.environ['FFD_ATTEMPT'] == '1': os.kill(os.getpid(), 9)"
    write(PROJECT | {"wait.py": wait}, "old")
    task = {"run": "touch log; python3 wait.py; python3 train.py", "retry": {"max": 1, "backoff": "1ms"}}
    run = submit(daemon, {"t": task})
    pause_and_edit({"model.py": "W = 'new'"})
    assert printed(daemon, run).count("old") == 3


@pytest.mark.safety
@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
def test_code_that_a_program_beside_python_generates_is_an_output(daemon):
    write({"wait.py": f"{WAIT_IN_PYTHON}time.sleep(0.3)", "gen.py": "N = 'stale'"})
    beside = "(until [ -e started ]; do sleep 0.02; done; sed -i s/stale/new/ gen.py; touch go) &"
    run = submit(daemon, {"t": {"run": f"{beside} python3 wait.py; python3 -c 'import gen; print(gen.N)'"}})
    assert printed(daemon, run) == ["new"]


@pytest.mark.safety
def test_a_service_in_its_own_session_does_not_let_edits_in(daemon):
    service = "import atexit, subprocess\np = subprocess.Popen('cat', stdin=-1, start_new_session=True)"
    write(PROJECT | {"first.py": f"{service}\natexit.register(p.communicate)\n{WAIT_IN_PYTHON}"}, "old")
    run = submit(daemon, {"first": {"run": "python3 first.py"}, "t": {"needs": ["first"], "run": "python3 train.py"}})
    pause_and_edit({"model.py": "W = 'new'"})
    assert printed(daemon, run) == ["old"] * 3


@pytest.mark.safety
def test_code_beyond_the_size_limit_fails_only_a_task_that_uses_its_edit(daemon):
    write({"large.py": LARGE_SCRIPT, "uses.py": "__import__('lar' + 'ge')", "other.py": "print('ran')"})
    queue = Queue(daemon)
    other, *users = (queue.submit({"run": f"python3 {name}.py"}) for name in ("other", "uses", "large"))
    write({"large.py": f"{LARGE_SCRIPT}print('new')"})
    queue.release()
    assert printed(daemon, other) == ["ran"]
    for run in users:
        assert page_of(daemon, run)["state"] == "failed" and causes(daemon, run)["t"][0] == "input"


@pytest.mark.safety
def test_programs_that_threads_start_write_outputs(daemon):
    program = """import concurrent.futures, subprocess
def change(n):
    subprocess.run(['sed', '-i', 's/old/new/', f'{n}.yaml'], check=True)
    return open(f'{n}.yaml').read()
with concurrent.futures.ThreadPoolExecutor(8) as pool:
    print(*pool.map(change, range(40)))"""
    write({"t.py": program, **{f"{n}.yaml": "old" for n in range(40)}})
    assert printed(daemon, submit(daemon, {"t": {"run": "python3 t.py"}})) == ["new"] * 40


@pytest.mark.safety
def test_tasks_that_start_together_get_the_same_submitted_data(daemon):
    names = [f"t{number}" for number in range(4)]
    write({"prompt.txt": "old", **{f"{name}.py": "print(open('prom' + 'pt.txt').read())" for name in names}})
    tasks = {name: {"run": f"python3 {name}.py", "needs": ["gate"], "resources": {"cpus": 0.1}} for name in names}
    run = submit(daemon, {"gate": {"run": "python3 -c 1", "approve": ["user:a"]}, **tasks})
    write({"prompt.txt": "new"})
    ffd(daemon, "approve", f"{run.handle}/gate")
    assert [printed(daemon, run, name) for name in names] == [["old"]] * 4


@pytest.mark.safety
def test_an_edit_during_a_long_command_is_taken_with_a_doubt(daemon):
    write(PROJECT, "old")
    first = {"run": f"sleep 1.1; {WAIT}; sleep 1.1"}
    run = submit(daemon, {"first": first, "t": {"needs": ["first"], "run": "python3 train.py"}})
    pause_and_edit({"model.py": "W = 'new'"})
    assert doubts_of(daemon, run) == ["edited_file"]


@pytest.mark.safety
def test_code_that_protoc_generates_inside_python_is_an_output(daemon):
    protoc = f"{sys.executable} -m grpc_tools.protoc -I. --python_out=. m.proto"
    write({"m.proto": 'syntax = "proto3"; message M { string field = 1; }', "m_pb2.py": "M = 'stale'"})
    show = f"{sys.executable} -c 'import m_pb2; print(*m_pb2.M.DESCRIPTOR.fields_by_name)'"
    assert printed(daemon, submit(daemon, {"t": {"run": f"{protoc}; {show}"}})) == ["field"]


@pytest.mark.safety
def test_queued_jobs_share_a_file_of_results_that_native_code_writes(daemon):
    add = """import ctypes, ctypes.util
libc = ctypes.CDLL(ctypes.util.find_library('c'))
text = open('rows.csv', 'rb').read() + b'row '
libc.write(libc.open(b'rows.csv', 1), text, len(text))"""
    write({"add.py": add, "rows.csv": "head"})
    runs = [submit(daemon, {"t": {"run": "python3 add.py", "approve": ["user:a"]}}) for _ in range(3)]
    for run in runs:
        ffd(daemon, "approve", f"{run.handle}/t")
        run.wait(WAIT_S, check=True)
    assert Path("rows.csv").read_text().split() == ["head", "row", "row", "row"]


def test_a_run_that_changes_only_data_leaves_no_record_of_it(daemon):
    write({"date.txt": "yesterday"})
    earlier = set(daemon.state.glob("runs/submitted/changes/*"))
    run = submit(daemon, {"first": {"run": "echo today > date.txt"}, "t": {"needs": ["first"], "run": WAIT}})
    eventually(Path("started").exists)
    (directory,) = set(daemon.state.glob("runs/submitted/changes/*")) - earlier
    Path("go").touch()
    run.wait(WAIT_S, check=True)
    eventually(lambda: not directory.exists())


def test_a_job_gets_the_submitted_commit(daemon):
    write({"t.py": "import os; print(os.environ['FFD_CODE_COMMIT'])"})
    git = "git init -q; git add .; git -c user.name=a -c user.email=a@example.com commit -qm a; git rev-parse HEAD"
    commit = subprocess.check_output(["sh", "-c", git], text=True).strip()
    assert commit in ffd(daemon, "run", "--", "python3", "t.py").split()
