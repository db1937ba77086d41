"""A cached task runs again exactly if a file has changed that the task's Python processes read."""

import compileall
import os
import shlex
import sys
from pathlib import Path

import pytest
from support.e2e.recorded_reads import changed_files, write
from support.e2e.staging import daemon, submit_directory, succeed

from ffd.host.read_recorder import HASHED_FILE_BYTES, READS_COUNT

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.slow, pytest.mark.safety]

PYTHON = shlex.quote(sys.executable)
IMPORTS = "import glob, os, shutil, subprocess, sys, tempfile, threading\n"
# The name in the miss -> a program that reads it. `edit` changes all of them.
READERS = {
    "a.txt": "open('a.txt')",
    "b.txt": "os.fork() or (open(b'b.txt'), os._exit(0)); os.wait()",
    "c.txt": "subprocess.run([sys.executable, '-c', 'open(\"c.txt\")'])",
    "d.txt": "os.closerange(3, 99); os.chdir('sha' + 'rds'); os.open('../d.txt', os.O_RDWR)",
    "é\n.txt": "threading.Thread(target=open, args=['é\\n.txt']).start()",
    "deleted": "open('deleted')",  # The hit stays, with a doubt.
    "latest": "open('latest')",
    "model.py": "import model",
    "shards/": "glob.glob('shards' + '/*'); open(os.path.join('shards', 'index'), 'w')",
    "hooked.txt": "open(sys.hooked)",
    "": """
open('touched')
open('own', 'a').close(); open('own')
os.system('sleep 0.01; date >native'); open('nat' + 'ive')
with tempfile.TemporaryDirectory() as directory:
    os.system(f'date >{directory}/a.yaml'); os.listdir(directory); open(f'{directory}/a.yaml')
import importlib.metadata; list(importlib.metadata.distributions())
os.mkfifo('pipe'); os.open('pipe', os.O_NONBLOCK); os.remove('pipe')
for wrong in ('missing', 'a\\0', 'sha' + 'rds'):
    try: open(wrong)
    except (OSError, ValueError) as error: assert error.__traceback__.tb_next is None
assert not [name for name in sys.modules if 'ffd_read' in name]
""",
}
EDITED = ("a.txt", "b.txt", "c.txt", "d.txt", "é\n.txt", "model.py", "hooked.txt", "own", "native", "unread")


def python(program, cache=True, **fields):
    return {"command": [sys.executable, "-c", IMPORTS + program], "cache": cache, **fields}


def edit():
    write(dict.fromkeys((*EDITED, "shards/2", "new"), "2") | {"touched": "1"})
    os.remove("deleted")
    os.remove("latest")
    os.symlink("new", "latest")


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_each_way_of_reading(daemon, header):
    write(dict.fromkeys((*EDITED, "deleted", "touched", "shards/1", "keyed"), "1"))
    write({"sitecustomize.py": "import sys; sys.hooked = 'hooked.' + 'txt'"})  # A quoted path would count.
    os.symlink("touched", "latest")
    compileall.compile_file("model.py", quiet=1)
    fields = {"cache": {"files": ["keyed"]}, "env": {} if header else {"PYTHONPATH": "."}}
    tasks = {f"t{number}": python(program, **fields) for number, program in enumerate(READERS.values())}
    for _ in range(2):
        assert changed_files(succeed(daemon, tasks, **header)) == {}
    edit()
    expected = {task: name for task, name in zip(tasks, READERS, strict=True) if name}
    assert changed_files(succeed(daemon, tasks, **header)) == expected


def test_a_package_outside_the_snapshot_counts_unless_the_key_ignores_code(daemon, tmp_path):
    write({"flows/empty": "", "src/features.py": "1", "params.yaml": "1"})
    os.chdir("flows")
    program = f"sys.path.append({str(tmp_path / 'src')!r}); import features; open({str(tmp_path / 'params.yaml')!r})"
    tasks = {
        "all": python(program),
        "version": python(program, {"version": "1"}),
        "key": python(program, {"key": ["1"]}),
    }
    succeed(daemon, tasks, code=".")
    write({"../src/features.py": "2"})
    assert changed_files(succeed(daemon, tasks, code=".")) == {"all": f"{tmp_path}/src/features.py"}
    write({"../params.yaml": "2"})
    assert changed_files(succeed(daemon, tasks, code=".")) == dict.fromkeys(tasks, f"{tmp_path}/params.yaml")


def test_only_modules_count_in_the_hidden_directories_of_the_home(daemon, tmp_path):
    paths = [f"{tmp_path}/{name}" for name in (".worktrees/features.py", ".cache/generated.py", ".config/token")]
    write(dict.fromkeys((*paths, "flows/empty"), "1"))
    os.chdir("flows")
    write({"reader.py": f"list(map(open, {paths}))"})  # A path in the command itself would count.
    tasks = {"t": python("import reader", env={"HOME": str(tmp_path)})}
    succeed(daemon, tasks, code=".")
    write(dict.fromkeys(paths, "2"))
    assert changed_files(succeed(daemon, tasks, code=".")) == {"t": paths[0]}


def test_a_hit_from_another_directory_compares_that_directory(daemon, tmp_path):
    write({"first/data": "1", "same/data": "1", "other/data": "2"})
    for directory, expected in (("first", {}), ("same", {}), ("other", {"t": "data"})):
        os.chdir(tmp_path / directory)
        assert changed_files(succeed(daemon, {"t": python("open('data')", {"key": ["moved"]})})) == expected
        os.remove("data")


def test_the_outputs_of_the_run_do_not_change_a_listed_directory(daemon):
    later = {
        "needs": ["t"],
        "run": "mkdir -p out; touch out/${{ run.id }}; date >report",
        "artifacts": {"model": {"path": "out/${{ run.id }}"}},
    }
    tasks = {"t": python("glob.glob('*.txt'); open('own', 'w')"), "later": later}
    for _ in range(2):
        assert not succeed(daemon, tasks).doubts
    write({"notes.md": ""})
    assert changed_files(succeed(daemon, tasks)) == {"t": "./"}


def test_a_file_that_is_opened_for_update_is_an_input_unless_the_task_changes_it(daemon):
    write({"lock": "", "data": "1"})
    os.utime("lock", (0, 0))
    tasks = {"t": python("open('data', 'r+'); print(os.getpid(), file=open('lock', 'r+'), flush=True)")}
    for _ in range(2):
        assert changed_files(succeed(daemon, tasks)) == {}
    write({"data": "2"})
    assert changed_files(succeed(daemon, tasks)) == {"t": "data"}


def test_large_inputs_gangs_and_edits_during_the_task(daemon):
    write({f"images/{number}": "" for number in range(READS_COUNT + 1)})
    write(dict.fromkeys(("large", "late", "rank0", "rank1", "data"), "1"))
    os.truncate("large", HASHED_FILE_BYTES + 1)
    tasks = {
        "large": python("open('large')"),
        "many": python("[open(path).close() for path in glob.glob('images/*')]; open('late')"),
        "gang": python("open('rank' + os.environ['FFD_RANK'])", gang={"replicas": 2}),
        "edited": python("open('data'); os.system('echo $$ | tee da' + 'ta')"),
    }
    succeed(daemon, tasks)
    run = succeed(daemon, tasks)
    assert changed_files(run) == {"edited": "data"}
    Path("large").touch()
    write(dict.fromkeys(("late", "rank0", "rank1"), "2"))
    changed = changed_files(succeed(daemon, tasks))
    assert changed.pop("gang").count("rank") == 2
    assert changed == {"edited": "data", "large": "large", "many": "late"}


@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_a_command_that_sets_the_python_path_is_recorded(daemon, header):
    write({"src/fit.py": "import os, sys; open('da' + 'ta'); assert os.getcwd() not in sys.path[1:]", "data": "1"})
    scripts = {
        "prefix": f"A=1 PYTHONPATH=src {PYTHON} -m fit",
        "export": f'export PYTHONPATH="$PWD/src${{PYTHONPATH:+:/none}}"\n{PYTHON} -m fit',
        "env": f"env PYTHONPATH='src' {PYTHON} -m fit",
    }
    tasks = {name: {"run": script, "cache": {"version": "1"}} for name, script in scripts.items()}
    tasks["as_directory"] = {"run": "PYTHONPATH=src; cd $PYTHONPATH", "cache": True}
    tasks["as_text"] = {"run": "test $(echo PYTHONPATH=src | wc -c) = 15", "cache": True}
    for _ in range(2):
        assert changed_files(succeed(daemon, tasks, **header)) == {}
    write({"data": "2"})
    assert changed_files(succeed(daemon, tasks, **header)) == dict.fromkeys(scripts, "data")


def test_what_is_not_recorded(daemon):
    write({"hunter-22": "1"})
    tasks = {
        "uncached": {"run": 'test -z "${FFD_READS-}"'},
        "withheld": {"run": 'test -z "${FFD_READS-}${PYTHONPATH-}"', "cache": True},
        "secret": python("open(os.environ['KEY'])", secrets={"KEY": "wandb/KEY"}),
        "generated": {"run": f"date >made.yaml; {PYTHON} -c 'open(\"made.yaml\")'", "cache": True},
    }
    succeed(daemon, tasks)
    write({"hunter-22": "2", "made.yaml": "2"})
    assert changed_files(succeed(daemon, tasks)) == {}
