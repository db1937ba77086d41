"""On a real Slurm, an `sbatch` task runs what was submitted, or the run says otherwise."""

from __future__ import annotations

import json

import pytest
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
            output = run("submit", "--sbatch", "--sweep", "x=a,b", "--", "job.sh", "{x}", LR=f"0.{text}")
            assert "override the running daemon's: LR" in output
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
        assert doubts(user, "w") == {"late": "edited_file"} and (home / "late").read_text() == "new\n"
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
