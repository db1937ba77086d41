"""Which files and variables ffd takes a task's command to read."""

import pytest

from ffd.api.submit.script_variables import missing_variable_doubts
from ffd.compiler.sbatch import script_candidates
from ffd.core.spec import Spec, Task
from ffd.daemon.execution.variable_checksums import Differences, VariableChecksums
from ffd.portable.command_words import parse_command, without_outputs

TERMINAL = {"SEED": "private", "HOME": "/home/a", "HOSTNAME": "a", "MASTER_PORT": "1", "DISPLAY": ":0"}


@pytest.mark.parametrize(
    ("script", "inputs"),
    [
        ("python train.py --config=a.yaml data.csv --lr 0.1 --out model.pt > log.txt", "train.py a.yaml data.csv"),
        ("./run.sh 1e-3 # see notes.md", "./run.sh"),
        ("sed -i s,a,b, made.yaml; cp base.yaml copy.yaml | tee -a all.log", "base.yaml"),
        ("python t.py --output_file='x.json' -o y.bin --layout z.json 2>>err.txt", "t.py z.json"),
    ],
)
def test_a_commands_inputs_are_the_paths_that_it_does_not_write(script, inputs):
    assert [word.text for word in without_outputs(parse_command(script))] == inputs.split()


def test_an_option_of_sbatch_is_not_its_script():
    assert script_candidates(["-J", "job", "--nodes=2", "job"]) == {3: "job"}
    assert script_candidates(["--wrap", "./job.sh"]) == {}


@pytest.mark.parametrize(
    ("script", "fields", "is_dropped"),
    [
        ("train --seed ${SEED:-0}", {}, True),
        ("SEED=${SEED:-0}\ntrain $SEED", {}, True),
        ('train --seed="$SEED"', {}, True),
        ("train ${SEED:-0}", {"env": {"SEED": "1"}}, False),
        ("train ${SEED:-0}", {"env": {"FFD_INHERIT_ENV": "1"}}, False),
        ("train ${SEED:-0}", {"env": {"FFD_INHERIT_ENV": "0"}}, False),
        ("train ${SEED:-0}", {"secrets": {"SEED": "a/b"}}, False),
        ("train ${SEED:-0}", {"image": "own"}, False),
        ("export SEED=3; train $SEED", {}, False),
        ("for SEED in 1 2; do train $SEED; done", {}, False),
        ("source settings.sh; train $SEED", {}, False),
        ("train \\$SEED # not $SEED", {}, False),
        ("train ${OTHER:-0} $HOME $HOSTNAME $MASTER_PORT $DISPLAY", {}, False),
    ],
)
def test_a_script_that_reads_a_variable_of_the_terminal_has_a_doubt(script, fields, is_dropped):
    doubts = missing_variable_doubts(Spec("w", (Task("t", "run", script=script, **fields),)), TERMINAL, {}.get, False)
    assert [(doubt.task, doubt.text.partition(",")[0]) for doubt in doubts] == (
        [("t", "the script reads SEED")] if is_dropped else []
    )
    assert "private" not in str(doubts)


@pytest.mark.parametrize(
    ("script", "readers"),
    [
        ("bash jobs/train.sh", ["jobs/train.sh"]),
        ("cd jobs && timeout 1h bash train.sh", ["jobs/train.sh"]),
        ("./all", ["jobs/train.sh"]),
        ("SEED=1 ./all", []),
        ("sh seeds.sh", []),
        ("echo $SEED; sh seeds.sh", ["the script"]),
    ],
)
def test_the_scripts_that_a_command_runs_are_checked_too(script, readers):
    files = {"jobs/train.sh": b"train ${SEED:-0}", "all": b"sh jobs/train.sh", "seeds.sh": b"export SEED=1; ./all"}
    doubts = missing_variable_doubts(Spec("w", (Task("t", "run", script=script),)), TERMINAL, files.get, False)
    assert [doubt.text.partition(" reads SEED")[0] for doubt in doubts] == readers


def test_checksums_name_the_differences_and_hold_no_value(tmp_path):
    checksums = VariableChecksums(tmp_path / "checksums")
    for workflow in (1, 2):
        checksums.save(workflow, {"GONE": "private", "SAME": "1", "LR": "0.1"}, salt=b"salt")
    checksums.prune(next_workflow=2)
    (path,) = (tmp_path / "checksums").iterdir()
    assert path.stat().st_mode & 0o777 == 0o600 and b"private" not in path.read_bytes()
    assert checksums.compare(1, {"SAME": "1", "LR": "0.2", "NEW": ""}) == ({"GONE"}, {"LR"}, {"NEW"})
    path.write_bytes(b"")
    assert checksums.compare(1, {}) == checksums.compare(2, {}) == Differences()
