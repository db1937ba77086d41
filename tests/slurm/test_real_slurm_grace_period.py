"""The whole program gets its grace period on a real Slurm, whether ffd or Slurm stops it."""

import pytest
from support.e2e.grace_scenario import FORMS, LOADER, check_all_save, loader_protection, write_workflow
from support.e2e.stateful_loader import stateful_tasks
from support.slurm.slurm_user import slurm_user

pytestmark = [pytest.mark.full, pytest.mark.safety]


@pytest.fixture(scope="module")
def user():
    with slurm_user("", ["KillWait=60"]) as user:
        user.start_daemon()
        user.ffd("secret", "set", "hub/token", "--mine", input="very-secret-value")
        yield user


@pytest.mark.parametrize("reason", ["cancel", "scancel", "limit"])
@pytest.mark.parametrize("layer", ["plain", "wrapped"])
def test_every_form_saves(user, layer, reason):
    def cancel_jobs():
        user.cluster.run("scancel", *user.jobs().values())

    def shorten_jobs():
        for job in user.jobs().values():  # Less than the grace period is then left.
            user.cluster.run("scontrol", "update", f"JobId={job}", "TimeLimit=5")

    stop = {"cancel": None, "scancel": cancel_jobs, "limit": shorten_jobs}[reason]
    fields = {"plain": {}, "wrapped": {"code": ".", "defaults": {"secrets": {"TOKEN": "hub/token"}}}}[layer]
    forms = {name: task for name, task in FORMS.items() if (name, reason) != ("unnamed", "scancel")}
    # The program prints into the substitution before it saves, so the shell must outlast the signal.
    # Slurm may signal its `sleep` first, which must not end the program.
    save = "sleep 1; echo saving; echo saved assigned after 1 signal. >&2; exit 0"
    program = f"trap '{save}' TERM; echo started assigned. >&2; while :; do sleep 1; done"
    forms["assigned"] = {"run": f'. /dev/null; x=$(exec sh -c "{program}"); echo went on'}
    file = write_workflow(user.home / f"{layer}-{reason}", forms, **fields)
    if reason == "scancel":  # Slurm signals the data loader's worker itself.
        (file.parent / "loader.py").write_text("".join([*loader_protection(), LOADER]))
    check_all_save(lambda *arguments: user.ffd(*arguments, check=False), file, stop)


def test_a_stateful_loader_saves(user):
    file = write_workflow(user.home / "stateful", stateful_tasks(user.home, str(user.home)))
    check_all_save(lambda *arguments: user.ffd(*arguments, check=False), file)
