"""A run shows its final outputs and its GPU-hours, and all commands agree."""

import csv

import pytest
from support.cli.workstation import workstation

pytestmark = [pytest.mark.process, pytest.mark.slow]

PIPELINE = """name: w
params: {gpus: 1}
tasks:
  train: {run: 'echo steps=9 >> "$FFD_OUTPUT"', resources: {gpus: '${{ params.gpus }}'}, outputs: {steps: int}}
  score:
    needs: [train]
    run: 'echo accuracy=0.${{ params.gpus }} >> "$FFD_OUTPUT"; echo split=test >> "$FFD_OUTPUT"'
    outputs: {accuracy: float, split: string}
finally:
  clean: {run: 'echo removed=3 >> "$FFD_OUTPUT"', outputs: {removed: int}}
"""


@pytest.mark.full
def test_every_command_has_the_final_outputs_and_the_same_gpu_hours(home):
    with workstation(home) as machine:

        def text(*arguments):
            done = machine.ffd(*arguments)
            return done.stdout + done.stderr

        (machine.work / "w.yaml").write_text(PIPELINE)
        for gpus in (1, 8, 0):
            machine.ffd("run", "w.yaml", "--pretend", "1x8:H100", "-p", f"gpus={gpus}")
            machine.wait_until_nothing_is_left()
        for command in ("describe", "wait"):
            output = text(command, "w.2")
            assert "score.accuracy = 0.8\n" in output and "train.steps" not in output and "clean.removed" not in output
        assert machine.json("wait", "w.2")["outputs"] == {"score.accuracy": 0.8, "score.split": "test"}
        assert 'Outputs\n  score.accuracy: 0.1 -> 0.8\n  score.split: "test" in both\n' in text("diff", "w.1", "w.2")

        hours = {page["handle"]: page["gpu_hours"] for page in machine.json("ls")}
        assert hours.pop("w.3") == 0 and hours["w.2"] == machine.json("describe", "w.2")["workflow"]["gpu_hours"]
        (total,) = machine.json("usage")["rows"]
        assert total["gpu_hours"] == pytest.approx(sum(hours.values()), abs=2e-6)
        listed = list(csv.DictReader(machine.ffd("usage", "--by", "run", "-o", "csv").stdout.splitlines()))
        assert [float(row["gpu_hours"]) for row in listed] == sorted(hours.values(), reverse=True)
        assert {row["run"] for row in listed} == hours.keys()
        assert "GPU-hours:" in text("describe", "w.2") and "GPU-hours:" not in text("describe", "w.3")
        assert "GPU-HOURS" in text("ls", "-o", "wide") and "w.2" in text("usage", "--by", "run")
        assert "run alone" in machine.ffd("usage", "--by", "run,user", code=2).stderr
