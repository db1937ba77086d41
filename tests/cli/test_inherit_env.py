"""`inherit_env` on the local runtime: what a task gets, and who may use it."""

import json

import pytest
from support.doc_pages import PageRunner
from support.servers.lifecycle import free_ports
from support.waiting import eventually

from ffd.api.auth.inherited_env import RULE
from ffd.api.submit.job_scripts import job_scripts
from ffd.compiler.source import compile_source
from ffd.daemon.bootstrap import _credential_variables
from ffd.errors import Refusal
from ffd.host.config import settings
from ffd.plugins.auth.tokens import add_token
from ffd.plugins.runtime.local.environment import whole_environment

INHERITING = {"run": "true", "inherit_env": True}
SBATCH = {"sbatch": ["job.sh"]}
PLAN = {"run": "true", "outputs": {"all": "json"}}
WORKFLOWS = {
    "sbatch": {"tasks": {"t": SBATCH}},
    "sbatch-default": {"defaults": SBATCH, "tasks": {"t": {}}},
    "sbatch-final": {"tasks": {"t": {"run": "true"}}, "finally": {"f": SBATCH}},
    "sbatch-computed": {"tasks": {"plan": PLAN, "t": {"use": "sbatch.json", "foreach": "tasks.plan.outputs.all"}}},
    "task": {"tasks": {"t": INHERITING}},
    "defaults": {"defaults": INHERITING, "tasks": {"t": {}}},
    "final": {"tasks": {"t": {"run": "true"}}, "finally": {"f": INHERITING}},
    "nested": {"tasks": {"t": {"use": "task.json"}}},
    "roles": {"tasks": {"t": {"inherit_env": True, "roles": {"a": {"run": "true"}, "b": {"run": "true"}}}}},
}


@pytest.fixture
def user(tmp_path_factory):
    runner = PageRunner(tmp_path_factory.mktemp("line"))
    runner.environment["HOME"] = str(runner.home)
    yield runner
    runner.close()


def write(user, name, workflow):
    (user.home / "work" / f"{name}.json").write_text(json.dumps(workflow))


def ffd(user, line):
    result = user._ffd(*line.split())
    assert result.returncode == 0, result.stdout
    return result.stdout


@pytest.mark.process
@pytest.mark.full
def test_variables_and_functions_pass_through_every_wrapper(user):
    user.environment |= {"HF_HOME": "/hf", "SLURM_JOB_ID": "7", "BASH_FUNC_module%%": "() { echo loaded; }"}
    (user.home / "work/job.sh").write_text('#SBATCH -N1\necho "$1 $(module) [$HF_HOME] [$SLURM_JOB_ID]" | tee out')
    tasks = {
        "wrapped": {"run": "srun bash job.sh wrapped", "artifacts": {"out": {"path": "out"}}},
        "roles": {"roles": {name: {"run": f"bash job.sh {name}"} for name in ("lead", "other")}},
        "off": {"run": "bash job.sh off", "inherit_env": False},
    }
    write(user, "w", {"code": ".", "defaults": {"inherit_env": True}, "tasks": tasks})
    output = ffd(user, "run --logs w.json")
    assert "#SBATCH lines in job.sh" in output and "off  [] []" in output
    output += ffd(user, "run -- srun bash job.sh line")
    assert all(f"{name} loaded [/hf] []" in output for name in ("wrapped", "lead", "other", "line")), output


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.safety
def test_even_an_admin_cannot_reach_the_environment_of_the_daemon(user):
    address = f"grpc://127.0.0.1:{free_ports(1)[0]}"
    token = add_token(user.home / "tokens.toml", "admin", ["*"], True)
    (user.home / "ffd.toml").write_text(f'[daemon]\ntokens_file = "{user.home}/tokens.toml"\n')
    user._start(
        ["daemon", "run", "--config", f"{user.home}/ffd.toml", "--listen", address, "--listen", f"unix:{user.home}/s"]
    )
    user.environment["FFD_ADDRESS"] = f"unix:{user.home}/s"
    for name, workflow in WORKFLOWS.items():
        write(user, name, workflow)
    write(user, "plain", {"tasks": {"t": {"run": "sleep 600", "inherit_env": False}}})
    write(user, "own", {"params": {"p": "a"}, "tasks": {"t": INHERITING | {"run": "sleep 600"}}})
    for line in (
        "submit own.json",
        "schedule set nightly task.json --cron @yearly",
        "role grant user:admin exec --project default",
    ):
        ffd(user, line)
    eventually(lambda: user._ffd("exec", "own", "--", "true").returncode == 0)
    assert "does not support `sbatch` tasks" in user._ffd("submit", "sbatch.json").stdout
    user.environment |= {"FFD_ADDRESS": address, "FFD_TOKEN": token}
    ffd(user, "submit plain.json")
    try:
        for line in (
            *(f"submit {name}.json" for name in WORKFLOWS),
            "schedule set other task.json --cron @yearly",
            "schedule set other sbatch.json --cron @yearly",
            "retry plain --with sbatch.json --yes",
            "restart plain/t --with sbatch.json",
            "schedule run nightly",
            "retry plain --with task.json --yes",
            "retry own.1 --with plain.json --yes",
            "restart plain/t --with task.json",
            "restart own.1/t --with own.json -p p=b",
            "exec own.1 -- true",
            "stack own",
            "cp own/t:own.json copy",
            "shell own.1 --detach",
            "can exec own",
        ):
            result = user._ffd(*line.split())
            assert result.returncode and RULE in " ".join(result.stdout.split()), (line, result.stdout)
    finally:
        ffd(user, "cancel own.1 plain --now")
        for name in ("own", "plain"):
            user._ffd("wait", name)


@pytest.mark.safety
@pytest.mark.parametrize("uses_s3", [False, True])
def test_the_credentials_of_the_daemon_are_withheld(monkeypatch, uses_s3):
    given = {"FFD_TOKEN": "x", "AWS_SECRET_ACCESS_KEY": "x", "SLURM_TMPDIR": "/t", "SLURM_NTASKS": "2", "RAW": "\udcff"}
    for name, value in given.items():
        monkeypatch.setenv(name, value)
    names = _credential_variables(settings.load('[blobs]\nurl = "s3://bucket/ffd"' * uses_s3, ""))
    expected = {"SLURM_TMPDIR"} if uses_s3 else {"SLURM_TMPDIR", "AWS_SECRET_ACCESS_KEY"}
    assert whole_environment(names).keys() & given.keys() == expected


@pytest.mark.parametrize(
    ("task", "warns"),
    [
        ({"run": "./job.sh 1"}, True),
        ({"run": "date && /bin/bash -l 'job.sh'"}, True),
        ({"command": ["sh", "job.sh"]}, True),
        ({"run": "#SBATCH -N1\ntrue"}, True),
        ({"run": "sh own.sh", "files": {"own.sh": "#SBATCH -N1"}}, True),
        ({"run": "sbatch ./job.sh; cat job.sh"}, False),
        ({"run": "sh job.sh", "workdir": "other"}, False),
    ],
)
def test_sbatch_lines_are_reported_if_the_task_runs_the_script(task, warns):
    scripts = job_scripts(compile_source(json.dumps({"tasks": {"t": task}}).encode(), "w.json").spec.tasks)
    assert bool(scripts.inline or scripts.warnings({"job.sh": b"#!/bin/sh\n#SBATCH -N1\n"}.get)) == warns


@pytest.mark.safety
@pytest.mark.parametrize("pulls_images", [False, True])
def test_the_registry_login_of_the_daemon_is_withheld(monkeypatch, pulls_images):
    monkeypatch.setenv("APPTAINER_DOCKER_PASSWORD", "x")
    names = _credential_variables(settings.load('[local]\ncontainers = "apptainer"' * pulls_images, ""))
    assert ("APPTAINER_DOCKER_PASSWORD" in whole_environment(names)) != pulls_images


@pytest.mark.safety
@pytest.mark.parametrize("is_inline", [False, True])
@pytest.mark.parametrize(
    ("script", "fields", "expected"),
    [
        ("rm -rf s/$SLURM_JOBID", {}, "refused"),
        ("d=s/${SLURM_JOB_ID}\ntrap '/bin/rm -r $d' EXIT", {}, "refused"),
        ("echo done; rm -r s/$SLURM_JOB_ID-*", {}, "refused"),
        ("rm -r s/$SLURM_JOB_ID", {"inherit_env": False}, "refused"),
        ("rm old; train --name $SLURM_JOB_ID", {"inherit_env": False}, "warned"),
        ("rm -r s/$SLURM_JOB_ID", {"run": "time sh job.sh"}, "refused"),
        ("rm -r s/$SLURM_JOB_ID", {"run": "cd $PWD && sh job.sh"}, "refused"),
        ("train --rm --out s/$SLURM_JOB_ID", {}, "warned"),
        ("train -n $SLURM_CPUS_PER_TASK", {}, "warned"),
        ("cd $SLURM_SUBMIT_DIR; train -n $SLURM_CPUS_PER_TASK", {"resources": {"cpus": 2}}, "accepted"),
        ("rm -r s/$SLURM_JOB_ID", {"env": {"SLURM_JOB_ID": "1"}}, "accepted"),
        ("rm -r s/$SLURM_JOB_ID", {"run": "export SLURM_JOB_ID=1; sh job.sh"}, "accepted"),
        ("rm -r s/${SLURM_JOB_ID:-own}", {}, "accepted"),
        ('[ -n "$SLURM_JOB_ID" ] && rm -r s/$SLURM_JOB_ID', {}, "accepted"),
        ("# $SLURM_NTASKS\necho job $SLURM_JOB_ID\nrm old", {}, "accepted"),
    ],
)
def test_an_unset_variable_of_slurm_is_reported(script, fields, expected, is_inline):
    task = {"run": "sh job.sh", "inherit_env": True, **fields} | ({"files": {"job.sh": script}} if is_inline else {})
    tasks = compile_source(json.dumps({"tasks": {"t": task}}).encode(), "w.json").spec.tasks
    try:
        scripts = job_scripts(tasks)
        warnings = scripts.warnings(lambda path: script.encode())
        result = "warned" if scripts.inline or warnings else "accepted"
    except Refusal:
        result = "refused"
    assert result == expected


NESTED_SCRIPTS = {
    "outer.sh": b"cd sub && source lib.sh",
    "sub/lib.sh": b'scratch="/s/${SLURM_JOB_ID}"\ntrap \'rm -r "$scratch"\' EXIT',
    "clean.sh": b"rm -r s/$SLURM_JOB_ID",
    "ids.sh": b"export SLURM_JOB_ID=$$",
    "loop.sh": b"sh loop.sh",
}


@pytest.mark.safety
@pytest.mark.parametrize(
    ("command", "refused_script"),
    [
        ("rm -r s/$SLURM_JOB_ID", "the command"),
        ('cd "s/$SLURM_ARRAY_JOB_ID" && /bin/rm -r *', "the command"),
        ("bash outer.sh", "sub/lib.sh"),
        ("srun bash outer.sh", "sub/lib.sh"),
        ("source ids.sh; bash outer.sh", ""),
        ("srun --gpus 1 bash outer.sh", ""),
        ("sbatch clean.sh; sh loop.sh", ""),
        ("job=$(sbatch --wrap 'rm -r s/$SLURM_JOB_ID')", ""),
        ("cat >job <<'END'\nrm -r s/$SLURM_JOB_ID\nEND", ""),
        ("rm job; echo 'rm -r s/$SLURM_JOB_ID' >job", ""),
        ("rm old; submit --log 's/$SLURM_JOB_ID' \"s/\\$SLURM_JOB_ID\"", ""),
        ("rm -r s/${SLURM_JOB_ID:-own} s/${SLURM_JOBID:?}", ""),
        ('if test -n "$SLURM_JOB_ID"; then sh clean.sh; fi', ""),
        ("train --out s/$SLURM_JOB_ID  # rm it later", ""),
    ],
)
def test_a_path_with_an_unset_job_id_is_not_deleted(command, refused_script):
    document = {"tasks": {"t": {"command": ["sh", "-c", command]}}}
    scripts = job_scripts(compile_source(json.dumps(document).encode(), "w.json").spec.tasks)
    script = ""
    try:
        scripts.warnings(NESTED_SCRIPTS.get)
    except Refusal as refusal:
        script = refusal.message.partition(" reads $SLURM_")[0]
    assert script == refused_script


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.safety
def test_a_script_cleans_up_only_its_own_scratch_directory(user):
    (kept := user.home / "scratch/kept").mkdir(parents=True)
    script = user.home / "work/job.sh"
    script.write_text(
        f"rm -rf {kept.parent}/$SLURM_JOB_ID\n"
        '[ "$SLURM_SUBMIT_DIR" -ef . ] && echo "in place with $SLURM_CPUS_PER_TASK"'
    )
    remedy = "SLURM_JOB_ID=${SLURM_JOB_ID:-$FFD_RUN-$FFD_TASK-$FFD_ITEM}"
    (user.home / "work/outer.sh").write_text("bash job.sh")
    for line in ("-- bash job.sh", f"--sweep i=1 -- bash {script} {{i}}", "--code . -- bash outer.sh"):
        refused = user._ffd("run", "--cpus", "1", *line.split())
        assert refused.returncode and remedy in refused.stdout, refused.stdout
    script.write_text(f"{remedy}\n{script.read_text()}")
    assert "in place with 1" in ffd(user, "run --cpus 1 --code . -- bash job.sh")
    assert kept.exists()
