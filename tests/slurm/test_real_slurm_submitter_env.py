"""Two terminals share one temporary daemon on a real Slurm."""

import pytest
from support.slurm.slurm_user import slurm_user, until

SHOW = '. ./.env; echo "saw {s} $TAG [$ONLY_FIRST] $DATASET $(module) $ENVIRONMENT"'


@pytest.mark.full
def test_trials_get_their_own_terminals_variables_and_env_file():
    with slurm_user("") as user:
        hold = "touch started; until [ -e go ]; do sleep 0.2; done"
        first = {"TAG": "first", "ONLY_FIRST": "1"}
        user.spawn("first", "ffd", "run", "--runtime", "slurm", "--", "sh", "-c", hold, env=first)
        until((user.home / "started").exists, "the first job")
        assert "gets no GPU" in (user.home / "first.log").read_text()
        user.cluster.run("sh", "-c", "mkdir project; cd project; touch code; echo DATASET=full > .env")
        second = user.env | {"TAG": "second", "BASH_FUNC_module%%": "() { echo loaded; }"}
        sweep = ("--code", "project", "--gpus", "1", "--sweep", "s=1,2")
        output = user.ffd("run", "--logs", *sweep, "--", "bash", "-c", SHOW, env=second)
        assert all(f"saw {trial} second [] full loaded BATCH" in output for trial in (1, 2)), output
        assert list(user.home.rglob(".env")) == [user.home / "project/.env"]
        (user.home / "go").touch()
        until(lambda: not any((user.home / "state/variables").iterdir()), "the deletion of the variables")
