"""Cross the ways to submit with what a user can change before the task starts.

In every cell, the task sees the state of the submission, or a message has named what it reads late. The row for job
scripts needs Slurm, and is in `tests/slurm/test_real_slurm_what_was_submitted.py`.
"""

import pytest
from support.cli.workstation import workstation
from support.e2e.late_changes import CHANGES, check_cell, make_change, write_project
from support.forked_cli import run_ffd
from support.waiting import eventually

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.safety]

COMMAND = ("--", "python3", "train.py", "input.txt", "old")
# The command that runs before the node is cordoned, if any, and the one that counts as the submission.
WAYS = {
    "file": (None, ("submit", "plain.yaml")),
    "file with code": (None, ("submit", "with_code.yaml")),
    "Python": (None, ("submit", "flow.py")),
    "one line": (None, ("submit", "--name", "job", *COMMAND)),
    "sweep": (None, ("submit", "--name", "job", "--sweep", "s=1,2", *COMMAND, "{s}")),
    "retry of a file": (("submit", "plain.yaml"), ("retry", "job")),
    "retry with code": (("submit", "with_code.yaml"), ("retry", "job", "--code", ".", "--yes")),
    "retry of Python": (("submit", "flow.py"), ("retry", "job", "--code", ".", "--yes")),
    "retry of one line": (("submit", "--name", "job", *COMMAND), ("retry", "job")),
    "restart": (("submit", "with_code.yaml"), ("restart", "job/train", "--with", "with_code.yaml")),
}


@pytest.mark.ci_cases(1)
@pytest.mark.parametrize("way", WAYS)
def test_a_task_gets_what_was_submitted_or_a_message_names_what_it_reads_late(home, way):
    first, submission = WAYS[way]
    with workstation(home) as machine:
        machine.env["SETTING"] = "new"  # The daemon's own value, which is not the submitter's.
        machine.ffd("daemon", "start")

        def ffd(change, *arguments):
            env = machine.env | {"SETTING": "old", "FFD_PROJECT": change}
            result = run_ffd(*arguments, env=env, cwd=machine.work / change)
            assert result.returncode == 0, result.stderr
            return result.stdout + result.stderr

        gate = home / "gate"
        gate.write_text("hang" if way == "restart" else "fail")
        for change in CHANGES:
            write_project(machine.work / change, gate)
        messages = dict.fromkeys(CHANGES, "")
        for change in CHANGES if first else ():
            messages[change] = ffd(change, *first)
            eventually(lambda: ffd(change, "logs", "job"), lambda log: "at the gate" in log)  # noqa: B023
            if way != "restart":
                machine.ffd("wait", "job", "--project", change, code=1)
        gate.unlink()

        (node,) = machine.json("nodes")
        machine.ffd("nodes", "cordon", node["name"])
        for change in CHANGES:
            messages[change] += ffd(change, *submission)
            make_change(machine.work / change, change)
        machine.ffd("nodes", "uncordon", node["name"])
        for change in CHANGES:
            ffd(change, "wait", "job")
            check_cell(change, ffd(change, "logs", "job"), messages[change] + ffd(change, "why", "job"))


def test_queued_jobs_that_write_to_one_file_get_no_doubt(home):
    with workstation(home) as machine:
        (machine.work / "results.csv").write_text("loss\n")
        (machine.work / "fit.sh").write_text('echo 1 >>"$2"\n')
        machine.ffd("daemon", "start", "--pretend", "1x1:H100")
        machine.ffd("nodes", "cordon", "node-0000")
        for _ in range(3):
            machine.ffd("submit", "--gpus", "1", "--", "sh", "fit.sh", "--csv", "results.csv")
        machine.ffd("nodes", "uncordon", "node-0000")
        machine.ffd("wait", "fit.3")
        assert (machine.work / "results.csv").read_text() == "loss\n1\n1\n1\n"
        assert [run["doubts"] for run in machine.json("ls")] == [[], [], []]
