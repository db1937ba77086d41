"""`sbatch` tasks on a real Slurm with accounting, compared with plain sbatch."""

import json
import re
import time
from collections import Counter
from pathlib import Path
from random import Random

import pytest
from support.curves.event_writer import file_name, scalar, start
from support.differential.random_workflows import MAIN_FILE, Options, random_project
from support.servers.slurm import ACCOUNTING, LOGIN, UID, kill
from support.slurm.slurm_user import slurm_user, until

from ffd.compiler.sbatch import EXCLUDED_FIELDS
from ffd.plugins.runtime.slurm.scripts.poller import ACCOUNTING_POLLS_COUNT

SETTINGS = '[slurm]\npoll_ms = "2s"\n'
CONF = (*ACCOUNTING, "DefMemPerCPU=100", "AuthInfo=cred_expire=5", "MessageTimeout=5")
# Each script writes its results to `out`.
SCRIPTS = {
    "nodes": """#SBATCH --nodes=2 --nodelist=n1,n2 --gres=gpu:2 --output=%x-%5j.log
scontrol show hostnames "$SLURM_JOB_NODELIST" >out/hosts
srun --unbuffered --ntasks-per-node=1 sh -c 'echo $(hostname) $SLURM_GPUS_ON_NODE >out/rank-$SLURM_PROCID'
echo "two nodes are done"
""",
    "ntasks": """#SBATCH --ntasks=2
srun sh -c 'echo $SLURM_NTASKS $SLURM_JOB_NAME >out/seed-$SLURM_PROCID'
""",
    "array": """#SBATCH --array=0-2
echo "element $SLURM_ARRAY_TASK_ID"
[ $SLURM_ARRAY_TASK_ID = 1 ] && exit 3
echo $SLURM_ARRAY_TASK_COUNT >out/element-$SLURM_ARRAY_TASK_ID
""",
    "cleanup": """mkdir -p out/jobs/older; echo kept >out/jobs/older/model
W=out/jobs/$SLURM_JOB_ID; mkdir -p $W; touch $W/scratch; rm -rf $W
""",
}
REQUEUE = """#SBATCH --time=2 --signal=B:USR1@115 --requeue
echo "run ${SLURM_RESTART_COUNT:-0}" | tee -a out/runs
[ -e out/saved ] && exit 0
trap 'echo saved >out/saved; scontrol requeue $SLURM_JOB_ID; sleep 60' USR1
sleep 100 & wait
"""


@pytest.fixture
def user():
    with slurm_user(SETTINGS, CONF) as user:
        yield user


def project(user, name, scripts):
    directory = user.home / name
    user.cluster.run("mkdir", "-p", directory / "out")
    for stem, text in scripts.items():
        (directory / f"{stem}.sh").write_text(f"#!/bin/bash\n{text}")
    return directory


def results(directory):
    return {str(path.relative_to(directory)): path.read_text() for path in directory.glob("out/**/*") if path.is_file()}


def queued(user):
    return user.cluster.run("squeue", "--noheader", "--format=%i").stdout.split()


def messages(user, name):
    ended = user.events(name, "attempt.ended")
    return {event["task"]: (event["data"].get("cause") or {}).get("message", "") for event in ended}


def wrap_command(user, name, script):
    """Put a shell script in place of one of Slurm's commands, for the daemons that start from now on."""
    directory = user.home / "bin"
    directory.mkdir(exist_ok=True)
    (directory / name).write_text(f"#!/bin/bash\n{script}\n")
    (directory / name).chmod(0o755)
    user.env["PATH"] = f"{directory}:{user.cluster.run('printenv', 'PATH').stdout.strip()}"


@pytest.mark.full
def test_scripts_give_the_same_files_as_under_sbatch(user):
    plain = project(user, "plain", SCRIPTS)
    ours = project(user, "ours", SCRIPTS)
    for name in SCRIPTS:
        user.cluster.run("sbatch", f"{name}.sh", cwd=plain)
    tasks = {name: {"sbatch": [f"{name}.sh"]} for name in SCRIPTS} | {
        "refused": {"sbatch": ["--partition=nowhere", "ntasks.sh"]},
        "flaky": {
            "sbatch": ["--wrap", '[ $FFD_ATTEMPT = 2 ] && echo "word=$WORD$FFD_TOKEN" >$FFD_OUTPUT'],
            "env": {"WORD": "a b"},
            "retry": 1,
            "outputs": {"word": "string"},
        },
        "ordinary": {"run": 'echo "got [${{ tasks.flaky.outputs.word }}]"'},
    }
    user.start_daemon()
    user.submit({"name": "all", "fail_fast": False, "defaults": {"workdir": str(ours)}, "tasks": tasks})
    user.submit({"name": "long", "tasks": {"t": {"sbatch": ["--array=0-3%1", "--wrap", "sleep 600"]}}})
    assert user.wait("all") == "failed"
    user.ffd("cancel", "long")
    assert user.wait("long") == "cancelled"
    assert set(queued(user)) <= set(user.jobs().values())

    assert results(ours) == results(plain) and len(results(ours)) == 8
    failures = {task: message for task, message in messages(user, "all").items() if message}
    assert failures.keys() == {"array", "refused"}
    assert re.fullmatch(r"exit code 3: Slurm job \d+_1 ended as FAILED", failures["array"])
    assert "invalid partition specified: nowhere" in failures["refused"]
    log = user.ffd("logs", "all")
    for line in ("two nodes are done", "element 0", "element 1", "element 2", "got [a b]"):
        assert log.count(line) == 1


@pytest.mark.safety
def test_a_job_shows_its_id_and_stays_cancelled_after_scancel(user):
    user.env["SLURM_CLUSTERS"] = re.search(
        r"ClusterName += (\S+)", user.cluster.run("scontrol", "show", "config").stdout
    )[1]
    spare = "#SBATCH --array=1-20%1\necho trained >>out/ran\nscancel --state=PENDING $SLURM_ARRAY_JOB_ID\n"
    directory = project(user, "cancel", {"spare": spare})
    user.start_daemon()
    user.submit({"name": "long", "tasks": {"t": {"sbatch": ["--wrap", "sleep 600"], "retry": 1}}})
    until(lambda: queued(user), "the job")
    [job] = queued(user)
    until(lambda: f"Slurm job {job}" in user.ffd("items", "long/t"), "the job's ID")
    assert f"Slurm job {job}" in user.ffd("why", "long")
    assert re.search(rf"Slurm jobs\n +t: {job}\n", user.ffd("describe", "long"))
    user.cluster.run("scancel", job)
    user.submit({"name": "spare", "tasks": {"t": {"sbatch": ["spare.sh"], "workdir": str(directory), "retry": 1}}})
    user.submit({"name": "ordinary", "tasks": {"t": {"run": "true"}}})

    assert [user.wait(name) for name in ("long", "spare", "ordinary")] == ["failed", "failed", "succeeded"]
    assert len(user.events("long", "attempt.ended")) == 1
    assert re.search(rf"Slurm job: +{job}\n", user.ffd("describe", "long/t"))
    assert results(directory) == {"out/ran": "trained\n"}
    assert re.search("1 completed, (19|the rest) cancelled before they started", messages(user, "spare")["t"])


@pytest.mark.full
def test_a_one_line_sweep_has_the_terminals_environment_and_ranks_its_trials():
    script = (
        'module load cuda\necho "step 1 loss 9"\nprintf "step 2 loss $1" >&2\necho $LOADED $SLURM_MPI_TYPE >out/$1\n'
    )
    with slurm_user("") as user:
        directory = project(user, "sweep", {"job": script})
        env = user.env | {"BASH_FUNC_module%%": "() { LOADED=$2; }", "SLURM_MPI_TYPE": "pmi2"}
        options = "--sweep", "lr=3,2", "--regex", r"step (?P<step>\d+) loss (?P<loss>\S+)", "--minimize", "loss"
        done = user.cluster.run("ffd", "run", "--sbatch", *options, "--", "job.sh", "{lr}", env=env, cwd=directory)
        assert "best trial: 1 (lr=2)" in done.stderr and "warning" not in done.stderr
        assert results(directory) == {"out/3": "cuda pmi2\n", "out/2": "cuda pmi2\n"}


@pytest.mark.full
@pytest.mark.safety
def test_a_key_from_env_reaches_the_job_but_not_its_log_or_definition(user):
    key = "hf_madeup0123456789"
    directory = project(user, "keyed", {"job": 'echo $HF_TOKEN >out/key; echo "Error: $HF_TOKEN"; exit 3\n'})
    user.ffd("submit", "--sbatch", "--name", "keyed", "--env", f"HF_TOKEN={key}", "--", "job.sh", cwd=directory)
    until(lambda: "exit code 3" in user.ffd("describe", "keyed"), "the job to fail")
    assert results(directory) == {"out/key": f"{key}\n"}
    described = user.ffd("describe", "keyed") + user.ffd("describe", "keyed", "--document")
    assert "Error: ***" in user.ffd("logs", "keyed") and "Error: ***" in described and key not in described


@pytest.mark.full
@pytest.mark.safety
def test_an_inherited_key_reaches_the_job_but_not_its_log(user):
    key = "hf_madeup0123456789"
    directory = project(user, "inherits", {"job": 'echo $HF_TOKEN >out/key; echo "Using $HF_TOKEN"\n'})
    command = ("ffd", "run", "--sbatch", "--name", "inherits", "--", "job.sh")
    user.cluster.run(*command, env=user.env | {"HF_TOKEN": key}, cwd=directory)
    assert results(directory) == {"out/key": f"{key}\n"}
    assert "Using ***" in user.ffd("logs", "inherits")


@pytest.mark.full
def test_a_job_that_requeues_itself_is_one_attempt(user):
    plain = project(user, "plain", {"job": REQUEUE})
    ours = project(user, "ours", {"job": REQUEUE})
    user.cluster.run("sbatch", "job.sh", cwd=plain)
    user.ffd("run", "--sbatch", "--", "job.sh", cwd=ours)
    until(lambda: not queued(user), "the plain job")
    assert results(ours) == results(plain) == {"out/runs": "run 0\nrun 1\n", "out/saved": "saved\n"}
    assert user.causes("job") == {("main", 0): [""]}
    assert re.findall(r"run \d", user.ffd("logs", "job")) == ["run 0", "run 1"]


@pytest.mark.full
@pytest.mark.safety
def test_crashes_and_outages_neither_repeat_nor_fail_a_job(user):
    wrap_command(user, "sbatch", 'touch ~/called; until [ -e ~/go ]; do sleep 0.1; done; exec /usr/bin/sbatch "$@"')
    script = 'echo "1 loss 0.25"; until [ -e ~/end ]; do sleep 0.2; done; echo "2 loss 0.5"\n'
    directory = project(user, "code", {"job": script})
    metrics = {"regex": r"(?P<step>\d+) loss (?P<loss>\S+)"}
    tasks = {
        "first": {"sbatch": ["job.sh"], "metrics": metrics, "outputs": {"loss_min": "float"}, "retry": 3},
        "second": {"sbatch": ["--wrap", "echo best=${{ tasks.first.outputs.loss_min }}"]},
    }
    user.start_daemon()
    user.submit({"name": "w", "code": ".", "tasks": tasks}, directory)
    until((user.home / "called").exists, "sbatch")
    user.kill_daemon()
    user.start_daemon()
    (user.home / "go").touch()
    until(lambda: "1 loss" in user.ffd("logs", "w", check=False), "the first line")

    user.cluster.run("scontrol", "shutdown", "slurmctld", as_root=True)
    user.submit({"name": "late", "tasks": {"t": {"sbatch": ["--wrap", "true"]}}})
    until(lambda: "squeue failed" in (user.home / "daemon.log").read_text(), "a failed poll")
    until(lambda: "submission failed" in user.ffd("why", "late"), "a failed submission")
    user.cluster.start_service(LOGIN)
    assert user.wait("late") == "succeeded"

    user.kill_daemon()
    (user.home / "end").touch()
    until(lambda: not user.cluster.run("squeue", "--noheader", "--states=all").stdout, "the controller to forget")
    user.start_daemon()
    assert user.wait("w") == "succeeded"
    assert user.causes("w") == {("first", 0): [""], ("second", 0): [""]} and user.jobs_count() == 3
    log = user.ffd("logs", "w")
    assert [log.count(text) for text in ("1 loss", "2 loss", "best=0.25")] == [1, 1, 1]


@pytest.mark.full
@pytest.mark.safety
def test_an_unknown_result_is_retried_only_by_hand():
    with slurm_user(SETTINGS) as user:
        script = "until [ -e ~/end ]; do sleep 0.2; done"
        user.start_daemon()
        user.submit({"name": "w", "tasks": {"t": {"sbatch": ["--wrap", script], "retry": 3}}})
        until(lambda: queued(user), "the job")
        user.kill_daemon()
        (user.home / "end").touch()
        until(lambda: not user.cluster.run("squeue", "--noheader", "--states=all").stdout, "the controller to forget")
        user.start_daemon()
        assert user.wait("w") == "failed" and user.jobs_count() == 1
        assert "the result of Slurm job 1 is unknown" in messages(user, "w")["t"]
        user.ffd("retry", "w")
        assert user.wait("w") == "succeeded" and user.jobs_count() == 2


@pytest.mark.full
def test_a_large_sweep_stays_within_the_limits_of_a_login_node(user):
    wrap_command(user, "squeue", 'date +%s >>~/polls; exec /usr/bin/squeue "$@"')
    user.cluster.run("scontrol", "update", "PartitionName=short", "State=DOWN", as_root=True)
    # The hosts share a kernel, so the limit would also count the jobs' processes. The test counts instead.
    user.start_daemon()
    task = {
        "sbatch": ["--partition=short", "--cpus-per-task=4", "--wrap", "echo loss ${{ item }}"],
        "foreach": list(range(105)),
        "metrics": {"regex": r"loss (?P<loss>\d+)"},
        "outputs": {"loss": "int"},
    }
    user.submit({"name": "w", "tasks": {"t": task}})
    threads_counts = []

    def has_jobs(count):
        pids = [each.pid for each in user.cluster.processes() if (each.uid, each.host) == (UID, LOGIN)]
        threads_counts.append(sum(len(list(Path("/proc").glob(f"{pid}/task/*"))) for pid in pids))
        return len(queued(user)) == count

    until(lambda: has_jobs(100), "a full queue")
    until(lambda: "PartitionDown" in user.ffd("why", "w/t[99]"), "Slurm's reason")
    assert user.jobs_count() == 100
    user.cluster.run("scontrol", "update", "PartitionName=short", "State=UP", as_root=True)
    until(lambda: has_jobs(0), "an empty queue")
    assert user.wait("w") == "succeeded" and user.jobs_count() == 105
    items = json.loads(user.ffd("items", "w", "-o", "json"))
    assert [item["outputs"]["loss"] for item in items] == list(range(105))
    assert max(threads_counts) < 32
    assert max(Counter((user.home / "polls").read_text().split()).values()) <= 2  # The allocations poll once too.


@pytest.mark.full
def test_a_sweep_waits_at_the_sites_job_limit(user):
    user.cluster.set_qos("MaxSubmitJobsPerUser=2")
    user.ffd("run", "--sbatch", "--sweep", "n=1,2,3,4", "--", "--wrap", "sleep 2; touch done-{n}")
    assert len(list(user.home.glob("done-*"))) == 4
    done = user.cluster.run("ffd", "run", "--sbatch", "--", "--array=1-3", "--wrap=true", env=user.env, check=False)
    assert done.returncode == 1 and "QOSMaxSubmitJobPerUserLimit" in done.stdout + done.stderr


@pytest.mark.full
def test_scripts_and_allocations_share_the_limit_on_jobs():
    with slurm_user(SETTINGS + 'max_jobs_count = 2\nidle_ms = "2s"\n') as user:
        user.start_daemon()
        user.submit({"name": "held", "tasks": {"t": {"sbatch": ["--hold", "--wrap=true"], "foreach": [1, 2, 3]}}})
        until(lambda: len(queued(user)) == 2, "two jobs")
        user.submit({"name": "ordinary", "tasks": {"t": {"run": "true"}}})
        until(lambda: "as many jobs" in user.ffd("why", "ordinary"), "the reason")
        assert user.jobs_count() == 2
        user.cluster.run("scontrol", "release", "1,2")
        assert user.wait("ordinary") == "succeeded"
        until(lambda: user.jobs_count() == 4, "the third script")

        user.ffd("cancel", "held")
        user.cluster.run("scontrol", "update", "PartitionName=main", "State=DOWN", as_root=True)
        user.submit({"name": "ahead", "priority": 900, "tasks": {"t": {"run": "true", "resources": {"gpus": 8}}}})
        user.submit({"name": "behind", "tasks": {"t": {"sbatch": ["--partition=short", "--wrap=true"]}}})
        assert user.wait("behind") == "succeeded"


@pytest.mark.full
def test_metrics_come_only_from_the_jobs_own_files():
    with slurm_user(SETTINGS) as user:
        runs = project(user, "runs", {})
        (runs / file_name(1, "n0")).write_bytes(start() + scalar("loss", 1, 0.125))
        tasks = {
            "events": {
                "sbatch": ["--begin=now+2", "--wrap", "until [ -e end ]; do sleep 0.2; done; echo ok"],
                "metrics": {"tensorboard": "runs"},
                "outputs": {"loss_min": "float"},
            },
            "mixed": {
                "sbatch": ["--output=same.out", "--wrap", "echo loss ${{ item }}; sleep 5"],
                "foreach": [1, 2],
                "metrics": {"regex": r"loss (?P<loss>\d)"},
                "outputs": {"loss": "int"},
            },
        }
        user.start_daemon()
        user.submit({"name": "w", "tasks": tasks})
        until(lambda: list(user.home.glob("slurm-*.out")), "the job's start")
        (runs / file_name(2, "n0")).write_bytes(start() + scalar("loss", 1, 0.5))
        (user.home / "end").touch()
        assert user.wait("w") == "succeeded"
        for task, expected in (("events", [{"loss_min": 0.5}]), ("mixed", [{}, {}])):
            items = json.loads(user.ffd("items", f"w/{task}", "-o", "json"))
            assert [item.get("outputs", {}) for item in items] == expected
        assert "several jobs write to" in user.ffd("logs", "w/mixed")


def kill_on_login_node(user, word):
    [process] = [each for each in user.cluster.processes() if each.host == LOGIN and word in " ".join(each.command)]
    kill(process.pid)


@pytest.mark.full
@pytest.mark.safety
def test_computed_copies_keep_their_metrics_when_the_reader_is_killed(user):
    script = 'echo "1 loss ${{ params.n }}"; until [ -e ~/end ]; do sleep 0.2; done; echo "2 loss 9"'
    metrics = {"regex": r"(?P<step>\d+) loss (?P<loss>\S+)"}
    fit = {"sbatch": ["--wrap", script], "metrics": metrics, "outputs": {"loss_min": "int", "loss": "int"}}
    trial = {"params": {"n": 0}, "tasks": {"fit": fit}}
    summary = "echo 'got ${{ sum(tasks.trial.outputs.loss_min) }} ${{ sum(tasks.trial.outputs.loss) }}'"
    tasks = {
        "plan": {"sbatch": ["--wrap", "echo 'all=[3, 4]' >$FFD_OUTPUT"], "outputs": {"all": "json"}},
        "trial": {"use": trial, "foreach": "tasks.plan.outputs.all", "with": {"n": "${{ item }}"}},
        "report": {"sbatch": ["--wrap", summary]},
    }
    user.start_daemon()
    user.submit({"name": "w", "tasks": tasks})
    until(lambda: user.ffd("logs", "w", check=False).count("1 loss") == 2, "the first lines")
    until(lambda: "loss" in user.ffd("metrics", "w", check=False), "the first point")
    kill_on_login_node(user, "shared_wrapper")
    (user.home / "end").touch()
    assert user.wait("w") == "succeeded" and user.jobs_count() == 4
    assert "got 7 18" in user.ffd("logs", "w/report")


@pytest.mark.full
@pytest.mark.safety
def test_a_task_waits_for_its_result_while_accounting_is_down():
    with slurm_user('[slurm]\npoll_ms = "1s"\n', CONF) as user:
        wrap_command(user, "sacct", 'echo >>~/asked; exec /usr/bin/sacct "$@"')
        user.cluster.run("touch", "asked")
        user.start_daemon()
        user.submit({"name": "w", "tasks": {"t": {"sbatch": ["--wrap", "until [ -e end ]; do sleep 0.2; done"]}}})
        until(lambda: user.cluster.run("sacct", "--noheader").stdout, "the job's record")
        user.kill_daemon()
        kill_on_login_node(user, "slurmdbd")
        (user.home / "end").touch()
        until(lambda: not user.cluster.run("squeue", "--noheader", "--states=all").stdout, "the controller to forget")
        user.start_daemon()
        until(lambda: len((user.home / "asked").read_text()) > ACCOUNTING_POLLS_COUNT, "many failed polls")
        user.cluster.run("sh", "-c", "setsid slurmdbd -D >/dev/null 2>&1 &", as_root=True)
        assert user.wait("w") == "succeeded" and user.jobs_count() == 1


@pytest.mark.full
@pytest.mark.parametrize("is_forgotten", [False, True], ids=["squeue", "sacct"])
def test_a_job_that_ends_during_an_outage_ends_at_slurms_time(is_forgotten):
    with slurm_user('[slurm]\npoll_ms = "1s"\n', CONF if is_forgotten else (*CONF, "MinJobAge=300")) as user:
        user.start_daemon()
        user.submit({"name": "w", "tasks": {"t": {"sbatch": ["--wrap", "until [ -e end ]; do sleep 0.2; done"]}}})
        until(lambda: user.events("w", "attempt.running"), "the job's start")
        user.kill_daemon()
        (user.home / "end").touch()
        states = ["--states=all"] if is_forgotten else []
        until(lambda: not user.cluster.run("squeue", "--noheader", *states).stdout, "the job's end")
        ended_by_ms = time.time() * 1_000
        time.sleep(3)  # A report that is less late counts as prompt.
        user.start_daemon()
        assert user.wait("w") == "succeeded"
        [run] = json.loads(user.ffd("ls", "-o", "json"))
        assert run["first_attempt_at_ms"] <= run["ended_at_ms"] <= ended_by_ms


def with_scripts_in(field, prefix, text):
    """Return a workflow file in which the scripts that sbatch could run are the last argument of `field`."""
    document = json.loads(text)
    for task in (*document["tasks"].values(), *document.get("finally", {}).values()):
        if "run" in task and not task.keys() & EXCLUDED_FIELDS:
            task[field] = [*prefix, task.pop("run")]
    return json.dumps(document)


@pytest.mark.full
@pytest.mark.safety
@pytest.mark.parametrize("seed", range(3))
def test_a_random_workflow_has_the_same_outputs_with_sbatch_as_with_local_commands(seed):
    generated = random_project(Random(seed), Options(sdk=0, use=0.4, finals=True))
    for step in generated.steps():
        step.gang = False
        step.config = ""
    outputs = {}
    with slurm_user(SETTINGS, ["DefMemPerCPU=100"]) as user:
        for runtime, field, prefix in (("local", "command", ["sh", "-c"]), ("slurm", "sbatch", ["--wrap"])):
            directory = project(user, runtime, {})
            generated.write(directory)
            for name, text in generated.documents().items():
                (directory / name).write_text(with_scripts_in(field, prefix, text))
            user.env["FFD_STATE"] = user.home / f"{runtime}-state"
            user.ffd("run", MAIN_FILE, "--runtime", runtime, cwd=directory)
            tasks = json.loads(user.ffd("describe", "main", "-o", "json"))["tasks"]
            outputs[runtime] = {task["name"]: task.get("outputs", {}).get("v") for task in tasks}
        assert list(directory.glob("slurm-*.out")) and any(outputs["slurm"].values())
        assert outputs["slurm"] == outputs["local"]
