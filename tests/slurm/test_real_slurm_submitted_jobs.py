"""On a real Slurm, a task runs what was submitted, or the run says otherwise."""

import json
import time
from functools import partial

import pytest
from support import pytorch
from support.differential.edited_projects import PROGRAMS, Comparison, install_gate, plain_environment
from support.e2e import edited_trainings
from support.slurm.slurm_user import slurm_user, until

SETTINGS = '[slurm]\npoll_ms = "2s"\n'
# This sbatch reads its script only once the test allows it, like a site's slow wrapper.
SLOW_SBATCH = '#!/bin/bash\nuntil [ -e ~/go ]; do sleep 0.2; done\nPATH=${PATH#*:} exec sbatch "$@"\n'


def write_script(user, name, text):
    (user.home / name).write_text(f"#!/bin/bash\n#SBATCH --mem=100M\n{text}\n")


def doubts(user, name):
    assert user.wait(name) == "succeeded"
    page = json.loads(user.ffd("get", name, "-o", "json"))
    return {doubt["task"]: doubt["kind"] for doubt in page["doubts"]}


@pytest.mark.full
def test_a_job_has_the_script_and_variables_of_its_submission():
    with slurm_user(SETTINGS) as user:
        home = user.home
        (home / "bin").mkdir()
        (home / "bin/sbatch").write_text(SLOW_SBATCH)
        (home / "bin/sbatch").chmod(0o755)
        user.env["PATH"] = f"{home}/bin:{user.cluster.run('printenv', 'PATH').stdout.strip()}"
        user.env |= {"LR": "daemon", "SITE": "a"}
        user.start_daemon()
        del user.env["SITE"]

        def run(*words, **variables):
            return " ".join(user.cluster.run("ffd", *words, env=user.env | variables).stderr.split())

        for text in (1, 2):
            write_script(user, "job.sh", f"echo {text} $1 $LR $SITE $SLURM_JOB_NAME >>ran; [ $1 != b ]")
            run("submit", "--sbatch", "--sweep", "x=a,b", "--", "job.sh", "{x}", LR=f"0.{text}")
        write_script(user, "job.sh", "echo 3 $1 $LR >>ran")
        write_script(user, "late.sh", "echo old >late")
        tasks = {"late": {"sbatch": ["late.sh"]}, "same": {"sbatch": ["job.sh", "w"]}}
        user.submit({"name": "w", "tasks": tasks})
        write_script(user, "late.sh", "echo new >late")
        user.kill_daemon()
        user.env["LR"] = "another login"
        user.start_daemon()
        (home / "go").touch()

        assert user.wait("job.1") == user.wait("job.2") == "failed"
        assert doubts(user, "w") == {} and (home / "late").read_text() == "old\n"
        expected = [f"{text} {x} 0.{text} a job.sh" for text in (1, 2) for x in "ab"]
        assert sorted((home / "ran").read_text().splitlines()) == [*expected, "3 w daemon"]

        output = run("retry", "job.2", LR="0.9")
        assert "job.sh changed after submission, and the retry submits the current text" in output
        assert "changed: LR" in output
        assert user.wait("job.2") == "succeeded" and (home / "ran").read_text().endswith("3 b 0.9\n")

        write_script(user, "long.sh", "touch started; sleep 600")
        run("submit", "--sbatch", "--", "long.sh")
        until((home / "started").exists, "the first text")
        write_script(user, "long.sh", "true")
        run("restart", "long")
        assert doubts(user, "long") == {}


@pytest.mark.full
def test_edits_in_the_queues_of_ffd_and_slurm_do_not_reach_a_job():
    def write(version):
        (user.home / "model.py").write_text(f"W = '{version}'")
        (user.home / "train.py").write_text(f"import model; print('got', model.W, '{version}', open('a.yaml').read())")
        (user.home / "a.yaml").write_text(version)
        write_script(user, "job.sh", f"echo got {version}; python3 train.py")
        write_script(user, "outer.sh", "bash job.sh")

    with slurm_user(SETTINGS) as user:
        write("old")
        user.start_daemon()
        user.occupy("--nodes=4", "--exclusive")
        tasks = {"batch": {"sbatch": ["job.sh"]}, "task": {"run": "bash job.sh"}, "gang": {"run": "python3 train.py"}}
        tasks["gang"] |= {"gang": 2, "resources": {"cpus": 20}}  # too large for two on a node
        user.submit({"name": "w", "tasks": tasks})
        user.submit({"name": "nested-batch", "tasks": {"t": {"sbatch": ["outer.sh"]}}})
        user.submit({"name": "nested-task", "tasks": {"t": {"run": "bash outer.sh"}}})
        until(lambda: all("submitted Slurm job" in user.ffd("logs", name) for name in ("w", "nested-batch")), "jobs")
        write("new")
        user.kill_daemon()
        user.start_daemon()
        time.sleep(2)  # Slurm's start times are whole seconds.
        user.cluster.run("scancel", "--name=other", as_root=True)

        found, log = doubts(user, "w"), user.ffd("logs", "w")
        assert found == {}, log
        assert log.count("got old old old") == 4 and "new" not in log, log
        assert "job.sh changed after submission; this task runs the submitted text" in user.ffd("logs", "w/task")
        assert doubts(user, "nested-task") == {} and "got old old old" in user.ffd("logs", "nested-task")
        assert (user.wait("nested-batch"), user.causes("nested-batch")["t", 0]) == ("failed", ["input"])


@pytest.mark.full
def test_a_job_script_gets_its_own_writes_and_no_edit_from_the_queue():
    with slurm_user(SETTINGS) as user:
        files = {"gen.py": "N = 'stale'", "prompt.txt": "old", "use.py": "import gen; print('got', gen.N)"}
        for name, text in files.items():
            user.cluster.run("tee", name, input=text)
        read_prompt = "python3 -c \"print('got', open('prom' + 'pt.txt').read())\""
        write_script(user, "job.sh", f"sed -i s/stale/first/ ge*.py; python3 use.py; {read_prompt}; echo N=2 >gen.py")
        user.start_daemon()
        user.occupy("--nodes=4", "--exclusive")
        tasks = {"batch": {"sbatch": ["job.sh"]}, "next": {"needs": ["batch"], "run": f"python3 use.py; {read_prompt}"}}
        user.submit({"name": "w", "tasks": tasks})
        until(lambda: "submitted Slurm job" in user.ffd("logs", "w"), "the job")
        (user.home / "prompt.txt").write_text("new")
        time.sleep(2)  # Slurm's start times are whole seconds.
        user.cluster.run("scancel", "--name=other", as_root=True)

        assert doubts(user, "w") == {}
        lines = user.ffd("logs", "w").splitlines()
        assert [line.split()[-1] for line in lines if "got " in line] == ["first", "old", "2", "old"]


@pytest.mark.full
@pytest.mark.timeout(3600)
def test_hard_programs_do_what_they_do_in_a_terminal():
    def run(*argv, cwd, env):
        return user.cluster.run(*argv, cwd=cwd, env=env, check=False)

    with slurm_user(SETTINGS) as user:
        programs = plain_environment(user.home / "env")
        install_gate(programs)
        user.start_daemon()
        for name, program in PROGRAMS.items():
            if not program.needs_tools and not program.program:
                Comparison(program, user.home / name, programs, run, partial(user.ffd, check=False)).check(
                    ["none", "wait"]
                )


@pytest.mark.full
@pytest.mark.timeout(1800)
def test_queued_trainings_run_their_own_versions():
    with slurm_user(SETTINGS) as user:
        pytorch.share(edited_trainings.environments(), user.home)
        user.start_daemon()
        for library in edited_trainings.COMMANDS:
            project = user.home / f"with-{library}"
            edited_trainings.check_versions(partial(user.ffd, timeout_s=700), project, library, user.home)


@pytest.mark.full
def test_a_script_that_resubmits_itself_has_a_doubt():
    with slurm_user(SETTINGS) as user:
        write_script(user, "chain.sh", '[ -e first ] || { touch first; sbatch --begin=now+1hour "$0"; }')
        write_script(user, "waits.sh", "sbatch --mem=100M --wait --wrap true; echo Submitted batch job 999999")
        user.start_daemon()
        user.submit({"name": "w", "tasks": {"chain": {"sbatch": ["chain.sh"]}, "waits": {"sbatch": ["waits.sh"]}}})
        assert doubts(user, "w") == {"chain": "unfollowed_job"}
        (queued,) = user.cluster.run("squeue", "--noheader", "--format=%i").stdout.split()
        assert f"submitted Slurm job {queued}, which" in " ".join(user.ffd("why", "w").split())
        user.cluster.run("scancel", queued)
        until(lambda: not user.cluster.run("squeue", "--noheader").stdout, "the end of the chain")


@pytest.mark.full
def test_a_script_that_resubmits_itself_fails_if_a_task_needs_it():
    with slurm_user(SETTINGS) as user:
        write_script(user, "chain.sh", 'sbatch --begin=now+1hour "$0"')
        user.start_daemon()
        tasks = {"chain": {"sbatch": ["chain.sh"], "retry": 1}, "export": {"needs": ["chain"], "sbatch": ["chain.sh"]}}
        user.submit({"name": "w", "tasks": tasks})
        until(lambda: "failed" in user.ffd("ls"), "the failure")
        (queued,) = user.cluster.run("squeue", "--noheader", "--format=%i").stdout.split()
        assert f"submitted Slurm job {queued}, which" in " ".join(user.ffd("why", "w").split())
        user.cluster.run("scancel", queued)
        until(lambda: not user.cluster.run("squeue", "--noheader").stdout, "the end of the chain")
