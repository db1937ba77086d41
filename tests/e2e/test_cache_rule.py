"""Under `cache: true`, a changed file runs a task again and is named, and a healthy program runs only once."""

import os
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import anyio
import pytest
from support.e2e.recorded_reads import changed_files, hits, write
from support.e2e.staging import WAIT_S, daemon, submit, submit_directory, succeed
from support.waiting import eventually

import ffd

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.slow, pytest.mark.safety]

PYTHON = shlex.quote(sys.executable) + " -B"


def cached(commands, **fields):
    return {name: {"run": command, "cache": True, **fields} for name, command in commands.items()}


def shell(script):
    subprocess.run(["sh", "-ec", script], check=True)
    write({})


# By task: its command, an edit, and what the miss must name.
EDITS = {
    "data": ("wc -l <data.csv >data.txt", "seq 50 >data.csv", "data.csv changed"),
    "equals": (
        'echo "n=$(wc -c < epoch=3-step=500.ckpt)" >n.txt',
        "echo 22 >epoch=3-step=500.ckpt",
        "500.ckpt changed",
    ),
    "space": ('cat "my data.txt" >space.txt', "echo 2 >'my data.txt'", "my data.txt changed"),
    "deleted": (f"{PYTHON} -c \"open('model.pt', 'w').write('1')\"", "rm model.pt", "wrote model.pt"),
    "edited": ("echo 1 >rows.txt", "echo 2 >>rows.txt", "wrote rows.txt"),
    "appending": ("echo 1 >>all.csv; echo 1 >last.txt", "rm last.txt", "wrote last.txt"),
    "skipping": ("test -e kept.txt || echo 1 >kept.txt", "rm kept.txt", "wrote kept.txt"),
    "shard": ("cat shards/* >shard.txt", "rm shards/2", "shards/* changed"),
    "listed": (f"{PYTHON} listed.py >listed.txt", "rm parts/2", "parts/2 changed"),
    "beside": ("sh beside.sh mixed", "rm mixed/2.csv", "mixed/2.csv changed"),
}
FILES = dict.fromkeys(("data.csv", "epoch=3-step=500.ckpt", "my data.txt", "kept.txt"), "1\n") | {
    "listed.py": "import glob; print(sum(int(open(path).read()) for path in glob.glob('parts/*')))",
    "beside.sh": 'cat "$1"/*.csv >"$1/sum.txt"',
    **dict.fromkeys(("shards/1", "shards/2", "parts/1", "parts/2", "mixed/1.csv", "mixed/2.csv"), "1\n"),
}


def test_each_change_is_a_miss_that_names_its_file(daemon):
    write(FILES)
    tasks = cached({name: command for name, (command, _, _) in EDITS.items()})
    succeed(daemon, tasks)
    shell("\n".join(edit for _, edit, _ in EDITS.values()))
    run = succeed(daemon, tasks)
    assert not run.doubts and not hits(run)
    for name, (_, _, reason) in EDITS.items():
        assert reason in run[name].why()
    results = ("data.txt", "n.txt", "space.txt", "model.pt", "rows.txt", "shard.txt", "listed.txt", "mixed/sum.txt")
    assert [Path(name).read_text().strip() for name in results] == ["50", "n=3", "2", "1", "1", "1", "1", "1"]
    assert hits(succeed(daemon, tasks)) == set(tasks)


def test_a_deleted_output_is_a_miss_under_a_custom_key(daemon):
    tasks = {"t": {"run": "echo 1 >model.pt", "cache": {"key": ["deleted"]}}}
    succeed(daemon, tasks)
    os.remove("model.pt")
    assert not succeed(daemon, tasks).doubts and Path("model.pt").exists()


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("header", [{}, {"code": "."}])
def test_a_file_that_another_task_might_write_is_still_an_input(daemon, header):
    write({"rate.txt": "0.1", "conf/rate.txt": "0.1"})
    fetch = "test -f rate.txt || echo 0.3 >rate.txt; test -f conf/rate.txt || echo 0.3 >conf/rate.txt"
    tasks = cached({"train": "cat rate.txt", "tree": "ls conf"}, needs=["fetch"]) | cached({"fetch": fetch})
    tasks = {name: task | {"cache": {"version": os.getcwd()}} for name, task in tasks.items()}
    succeed(daemon, tasks, **header)
    write({"rate.txt": "0.2", "conf/rate.txt": "0.2"})
    assert hits(succeed(daemon, tasks, **header)) <= {"fetch"}


def test_the_file_of_an_uncached_task_is_an_input(daemon):
    prep = {"run": 'cp raw.txt rows.txt; echo rows=1 >>"$FFD_OUTPUT"', "outputs": {"rows": "int"}}
    tasks = {"prep": prep} | cached({"train": "cat rows.txt >model.txt; echo ${{ tasks.prep.outputs.rows }}"})
    for text, expected in (("1", set()), ("1", {"train"}), ("2", set())):
        write({"raw.txt": text})
        assert hits(succeed(daemon, tasks)) == expected and Path("model.txt").read_text() == text


def install(directory, module, version):
    """Leave the files that pip leaves for a distribution whose name differs from its module's."""
    for old in Path(directory).glob(f"py{module}-*"):
        shutil.rmtree(old)
    record = f"{module}/__init__.py,sha256={version},1\n"
    files = {f"{module}/__init__.py": f"x = {version}", f"py{module}-{version}.dist-info/RECORD": record}
    write({f"{directory}/{name}": text for name, text in files.items()})


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("directory", ["venv/site-packages", "target"])
def test_an_upgrade_reruns_only_the_tasks_that_import_the_package(daemon, directory):
    for module in ("used", "other"):
        install(directory, module, 1)
    env = {"PYTHONPATH": os.path.abspath(directory)}
    tasks = cached({name: f"{PYTHON} -c 'import {name}'" for name in ("used", "other")}, env=env)
    tasks["versioned"] = tasks["used"] | {"cache": {"version": directory}}
    tasks["gang"] = tasks["used"] | {"gang": {"replicas": 2}}
    tasks["gang"]["run"] = f"if [ $FFD_RANK = 0 ]; then {tasks['used']['run']}; else sleep 0.3; fi"
    succeed(daemon, tasks)
    install(directory, "used", 2)
    install(directory, "other", 1)
    assert changed_files(succeed(daemon, tasks)) == dict.fromkeys(("used", "gang"), "the package pyused-1")
    assert hits(succeed(daemon, tasks)) == set(tasks)


@pytest.mark.parametrize("copied_time_s", [1_000_000_000, 4_000_000_000], ids=["past", "future"])
def test_a_result_is_not_reused_if_its_package_was_upgraded_after_the_import(daemon, copied_time_s):
    install("target", "used", 1)
    wait = "touch $0.waits; until [ -e upgraded ]; do sleep 0.05; done"
    copy = f"{PYTHON} -c 'import used; print(used.x)' >$0.txt"
    scripts = {"early": f"{copy}; {wait}", "late": f"{wait}; {copy}"}
    env = {"PYTHONPATH": os.path.abspath("target")}
    tasks = cached({name: script.replace("$0", name) for name, script in scripts.items()}, env=env)
    run = submit(daemon, {name: task | {"resources": {"cpus": 0.1}} for name, task in tasks.items()})
    eventually(lambda: Path("early.waits").exists() and Path("late.waits").exists())
    install("target", "used", 2)
    os.utime("target/pyused-2.dist-info", (copied_time_s, copied_time_s))  # as `rsync -a` or `tar` would
    write({"upgraded": ""})
    run.wait(WAIT_S, check=True)
    assert Path("early.txt").read_text() == "1\n"
    assert changed_files(succeed(daemon, tasks)) == {"early": "the package pyused-2"}
    assert Path("early.txt").read_text() == "2\n" and hits(succeed(daemon, tasks)) == set(tasks)


def test_another_activated_environment_reruns_only_the_tasks_whose_packages_differ(daemon, monkeypatch):
    tasks = cached({name: f"{PYTHON} -c 'import {name}'" for name in ("used", "other")})
    for name, version, expected in (("a", 1, set()), ("b", 2, {"other"}), ("b", 2, set(tasks))):
        site = os.path.abspath(f"{name}/lib/python3/site-packages")
        install(site, "used", version)
        install(site, "other", 1)
        monkeypatch.setenv("VIRTUAL_ENV", os.path.abspath(name))
        monkeypatch.setenv("PYTHONPATH", site)
        assert hits(succeed(daemon, tasks)) == expected


def test_a_file_counts_whose_bare_name_an_uncached_task_passes(daemon):
    tasks = {"fetch": {"run": "cp source rows; echo name=rows >>$FFD_OUTPUT", "outputs": {"name": "string"}}}
    tasks |= cached({"fit": "cat ${{ tasks.fetch.outputs.name }} >model.txt"})
    for text in ("1", "2"):
        write({"source": text})
        succeed(daemon, tasks)
        assert Path("model.txt").read_text() == text


HEALTHY = {
    "appends": "open('train.log', 'a').write('x'); open('all.csv', 'a').write('1'); open('a.pt', 'w').write('1')",
    "also_appends": "open('all.csv', 'a').write('2')",
    "rotates": """
os.makedirs('checkpoints', exist_ok=True)
for step in range(3):
    open(f'checkpoints/{time.time_ns()}.pt', 'w').write('1')
    for old in sorted(os.listdir('checkpoints'))[:-2]:
        os.remove(f'checkpoints/{old}')
""",
    "saves_natively": """
os.makedirs('saved', exist_ok=True); os.listdir('saved')
os.system('echo 1 >' + os.path.join('saved', str(time.time_ns()) + '.pt'))
""",
    "downloads": """
path = os.environ['HF_HOME'] + '/hub/weights'
os.makedirs(os.path.dirname(path), exist_ok=True)
open(path + '.lock', 'w'); open(path, 'a').write('1'); open(path).read()
""",
    "tracks": "sqlite3.connect('runs.db').executescript('create table if not exists r(n); insert into r values(1)')",
    "touched": "open('touched.csv').read()",
    "dated": "os.makedirs(out := f'outputs/{time.time_ns()}'); open(out + '/config.yaml', 'w').write(out)",
    "generates": "open('generated.py', 'w').write(f'x = {time.time_ns()}'); import generated",
    "scratch": "open('.scratch', 'w').write(tempfile.mkstemp(dir='/tmp')[1])",
}


def test_healthy_programs_run_once(daemon):
    header = "import os, sqlite3, tempfile, time\n"
    write({f"{name}.py": header + text for name, text in HEALTHY.items()})
    write({"touched.csv": "1", "checkpoints/0.pt": "old", "saved/0.pt": "old", "generated.py": "x = 0"})
    env = {"HF_HOME": os.path.abspath("hub")}
    tasks = cached({name: f"{PYTHON} {name}.py" for name in HEALTHY}, env=env)
    tasks["rotates"]["run"] += " checkpoints"
    succeed(daemon, tasks)
    os.remove(Path(".scratch").read_text())
    for _ in range(2):
        shell("touch touched.csv a.pt *.py; echo 3 >>all.csv; rm -f train.log; echo 1 >>hub/hub/weights")
        run = succeed(daemon, tasks)
        assert (hits(run), list(run.doubts)) == (set(tasks), [])


def test_only_its_own_files_outside_the_project_are_outputs(daemon):
    write({"project/.keep": "", "busy/.keep": ""})
    os.chdir("project")
    outside = Path.cwd().parent
    script = f"echo 1 >{outside}/model; touch .began; until [ -e .go ]; do sleep 0.02; done"
    run = submit(daemon, tasks := cached({"t": script}))
    eventually(Path(".began").exists)
    write({"../busy/state": "1", ".go": ""})
    run.wait(WAIT_S, check=True)
    write({"../busy/state": "2"})
    assert hits(succeed(daemon, tasks)) == {"t"}
    os.remove("../model")
    assert not hits(succeed(daemon, tasks))


def test_two_workflows_that_share_an_output_directory_do_not_rerun_each_other(daemon):
    write({"fit.sh": 'mkdir -p "$2"; echo $$ >"$2/$3.pt"'})
    for version in ("1", "2"):
        for expected in (set(), {"t"}, {"t"}):
            for name in ("a", "b"):
                tasks = cached({"t": f"sh fit.sh --output_dir out {name} {version}"})
                assert hits(succeed(daemon, tasks, name=name)) == expected


@pytest.mark.full
def test_large_data_is_not_read(daemon):
    write({f"images/{number // 100}/{number}": "" for number in range(30_000)} | {"shards/.keep": ""})
    for number in range(20):
        with open(f"shards/{number}.bin", "wb") as file:
            file.truncate(10 << 30)

    def read_bytes():
        return int(Path(f"/proc/{daemon.process.pid}/io").read_text().split()[1])

    succeed(daemon, cached({"first": "true"}))  # The daemon has now imported its modules.
    before = read_bytes()
    assert [hits(succeed(daemon, cached({"t": "ls shards images"}))) for _ in range(3)] == [set(), {"t"}, {"t"}]
    assert read_bytes() - before < 4 << 20


def test_deleted_raw_data_leaves_the_outputs_alone(daemon):
    program = "import glob, sys; print(len([open(path).read() for path in glob.glob(sys.argv[1] + '/*.csv')]))"
    write({"count.py": program, "named/1.csv": "1", "named/.keep": "", "listed/1.csv": "1", "listed/README": ""})
    tasks = cached({name: f"{PYTHON} count.py {name} >{name}.txt" for name in ("named", "listed")})
    tasks["listed"]["run"] = f"{PYTHON} count.py $(echo lis)ted >listed.txt"
    succeed(daemon, tasks)
    shell("rm named/1.csv listed/1.csv")
    run = succeed(daemon, tasks)
    assert hits(run) == set(tasks) and ["is missing" in doubt for doubt in run.doubts] == [True, True]


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("cleanup", ["rm -f tmp/features.bin", "rm -rf tmp", "find . -name '*.bin' -delete"])
def test_an_intermediate_file_is_made_again_only_when_a_task_needs_it(daemon, cleanup):
    write({"train.sh": "cat tmp/features.bin >model.txt"})
    tasks = cached({"prep": "mkdir -p tmp; echo 1 >tmp/features.bin"}) | cached(
        {"train": "sh train.sh"}, needs=["prep"]
    )
    tasks["clean"] = {"needs": ["train"], "run": cleanup}
    for edit, model in (("", "1\n"), ("sed -i 's/cat/cat -E/' train.sh", "1$\n"), ("rm model.txt", "1$\n")):
        shell(edit)
        for expected in (set(), {"prep", "train"}, {"prep", "train"}):
            assert hits(succeed(daemon, tasks)) == expected and Path("model.txt").read_text() == model


def test_an_intermediate_file_is_made_again_for_a_task_whose_artifact_is_gone(daemon):
    tasks = cached({"prep": "echo 1 >features.tmp"})
    tasks |= cached({"train": "cat *.tmp >model.txt || :"}, needs=["prep"], artifacts={"model": {"path": "model.txt"}})
    tasks["clean"] = {"needs": ["train"], "run": "rm -f features.tmp"}
    assert [hits(succeed(daemon, tasks)) for _ in range(2)] == [set(), {"prep", "train"}]
    os.remove("model.txt")
    assert not succeed(daemon, tasks).doubts and Path("model.txt").read_text() == "1\n"


@pytest.mark.parametrize(("accepted", "restarts"), [([], False), ([], True), (["cached_overwritten"], False)])
def test_a_task_does_not_run_without_an_intermediate_file_unless_it_accepts_that(daemon, accepted, restarts):
    write({"rate": "1"})
    tasks = cached({"prep": "echo 1 >features.tmp"})
    tune = "touch tuning; until [ -e rate ]; do sleep 0.05; done; echo rate=$(cat rate) >>$FFD_OUTPUT"
    tasks["tune"] = {"run": tune, "outputs": {"rate": "int"}}
    train = "(cat *.tmp || :; echo ${{ tasks.tune.outputs.rate }}) >model.txt"
    tasks |= cached({"train": train}, needs=["prep", "tune"], accept_doubts=accepted)
    tasks["clean"] = {"needs": ["train"], "run": "rm -f features.tmp"}
    assert [hits(succeed(daemon, tasks)) for _ in range(2)] == [set(), {"prep", "train"}]
    os.remove("rate")
    os.remove("tuning")
    run = submit(daemon, tasks)
    eventually(lambda: Path("tuning").exists() and "prep" in hits(ffd.connect(daemon.address).run(run.handle)))
    if restarts:
        daemon.kill()
        anyio.run(daemon.start)
    shell("echo 2 >next; mv next rate")  # The daemon cannot foresee the output of `tune`.
    run.wait(WAIT_S)
    if accepted:
        assert (run.state, Path("model.txt").read_text()) == ("succeeded", "2\n")
        return
    assert run.state == "failed" and "had deleted or changed its output features.tmp" in run["train"].why()
    assert Path("model.txt").read_text() == "1\n1\n"
    run.retry()
    assert not run.wait(WAIT_S, check=True).doubts and Path("model.txt").read_text() == "1\n2\n"


def test_an_uncached_reader_always_gets_its_intermediate_file(daemon):
    tasks = cached({"prep": "echo 1 >features.tmp"})
    tasks["train"] = {"needs": ["prep"], "run": "cat features.tmp; rm features.tmp"}
    assert [hits(succeed(daemon, tasks)) for _ in range(2)] == [set(), set()]


def test_a_later_task_may_replace_an_output_but_never_adds_to_it_twice(daemon):
    tasks = cached({"status": "echo started >status.txt", "header": "echo name >table.csv"})
    tasks["report"] = {"needs": ["status", "header"], "run": "echo ok >status.txt; echo row >>table.csv"}
    assert [hits(succeed(daemon, tasks)) for _ in range(3)] == [set(), {"status"}, {"status"}]
    assert Path("table.csv").read_text() == "name\nrow\n"


def test_an_extended_fan_out_runs_only_its_new_items(daemon):
    write({"fit.sh": "mkdir -p $1; echo 1 >$1/$2.part; sleep 0.$2; mv $1/$2.part $1/$2.pt; echo $2 >>ran.log"})
    for items in ([1, 3], [1, 3, 2], [1, 3, 2]):
        assert not succeed(daemon, cached({"fit": "sh fit.sh out ${{ item }}"}, foreach=items)).doubts
    assert sorted(Path("ran.log").read_text().split()) == ["1", "2", "3"]


def test_settings_that_an_upstream_task_writes_cause_no_further_rerun(daemon):
    write({"best.yaml": "0"})
    for value in ("1", "2"):
        tasks = cached({"tune": f"echo {value} >best.yaml"}) | cached(
            {"fit": "cat best.yaml >model.txt"}, needs=["tune"]
        )
        assert [hits(succeed(daemon, tasks)) for _ in range(2)] == [set(), set(tasks)]
        assert Path("model.txt").read_text().strip() == value
