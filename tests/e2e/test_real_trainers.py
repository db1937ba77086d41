"""The guides' recipes for the Hugging Face Trainer and Lightning get through the incidents of long-runs.md.

The workflows, the Trainer's script and the commands come from the pages. `test_training_incidents.py` covers what does
not depend on the program: that the gang keeps its nodes on a full cluster, and replaces a node that keeps failing.
"""

import json
import os
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import anyio
import pytest
from support.doc_pages import FENCE, ROOT
from support.e2e.guide_run import WAIT_S, GuideRun, training_daemon
from support.e2e.harness import RealDaemon
from support.pytorch import trainer_env
from support.waiting import eventually

pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.timeout(1800)]

GUIDE = ROOT / "docs/how-to/long-runs.md"
BUG = "raise ValueError('a bug')\n"
# Stands for a storage outage during the second attempt, which must not make the recipe start from step 0.
FIND = f"""#!/bin/sh
if [ "$FFD_ATTEMPT" = 2 ]; then echo "find: out/: Stale file handle" >&2; exit 1; fi
exec {shutil.which("find")} "$@"
"""
OTHER_TASKS = """\
  eval:
    run: test $FFD_ATTEMPT != 1
  export:
    inputs: {model: "${{ tasks.train.artifacts.model.uri }}"}
    run: test -s model/model.safetensors
"""
# Waits for the test, and gives the best score to step 10, which the Trainer deletes first.
EVAL = """
import json, os, sys, time
while not os.path.exists(os.environ["ORDERS"] + "/evaluate"):
    time.sleep(0.1)
assert os.path.getsize(sys.argv[1] + "/model.safetensors")
print(-json.load(open(sys.argv[1] + "/trainer_state.json"))["global_step"])
"""
EXPORT = "import os, shutil, sys; shutil.copy(sys.argv[1] + '/model.safetensors', os.environ['ORDERS'])"


class Run(GuideRun):
    """A run of a recipe for long runs, with one GPU for each replica."""

    def __init__(self, daemon: RealDaemon, directory: Path, page: Path, name: str) -> None:
        super().__init__(daemon, directory, page, name)
        env = trainer_env() | {"ORDERS": str(self.orders)}
        env["PATH"] = f"{self.orders}{os.pathsep}{env['PATH']}"
        self.edit("{gpus: 8}", f"{{gpus: 1}}\n    env: {json.dumps(env)}")

    def follow_guide(self, command: str, old: str = "", new: str = "") -> str:
        """Run a command that the guide gives, with `old` replaced by `new`."""
        assert f"`ffd {command}`" in GUIDE.read_text()
        return self.ffd(command.replace(old, new))

    def wait_for_pause(self) -> Path:
        """Wait until a NaN has paused the task, and return the checkpoint directory."""
        eventually(lambda: json.loads(self.ffd("ls --state suspended -o json")), timeout_s=WAIT_S)
        self.wait_for("why", "NaN")
        output = self.follow_guide("restart llm/train --pause", "llm", self.name)
        return Path(re.findall("checkpoints: (.+)", output)[0])


@pytest.fixture
def daemon(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RealDaemon]:
    with training_daemon(tmp_path_factory.mktemp("s")) as daemon:
        yield daemon


def trainer_run(daemon: RealDaemon, directory: Path) -> Run:
    run = Run(daemon, directory, GUIDE, "llm")
    run.edit("steps: 100000, nodes: 16", "steps: 90, nodes: 2")
    run.edit("--logging_steps 10 --save_steps 500", "--logging_steps 1 --save_steps 10 --use_cpu --ddp_backend gloo")
    return run


def test_the_trainer_recipe_gets_through_each_incident(daemon: RealDaemon, tmp_path: Path) -> None:
    undisturbed = trainer_run(daemon, tmp_path / "undisturbed")
    undisturbed.ffd("submit llm.yaml")
    undisturbed.finish()

    run = trainer_run(daemon, tmp_path / "disturbed")
    run.edit("tasks:\n", f"tasks:\n{OTHER_TASKS}")
    run.edit("step: 10m", "step: 40s")
    (run.orders / "find").write_text(FIND)
    (run.orders / "find").chmod(0o755)
    run.order("13.hang", "20.cut", "23.ecc", "33.hang", "47.nan", "58.hang", "63.hang", "73.hang", "83.hang")
    run.follow_guide("submit llm.yaml")

    check_automatic_recovery(run)
    roll_back_and_fix_a_bug(run)
    assert run.after(63)["ranks"] == 2
    assert run.after(63)["weights"] == undisturbed.after(63)["weights"]

    run.follow_guide("restart llm/train --with llm.yaml -p nodes=8 -p accumulation=2", "nodes=8", "nodes=1")
    run.reach("73.hang")
    assert run.after(73)["ranks"] == 1
    assert run.after(73)["weights"] == pytest.approx(undisturbed.after(73)["weights"], abs=1e-5)

    run.edit("--save_steps 10", "--save_steps 9")
    run.follow_guide("restart llm/train --with llm.yaml -p lr=0.0001")
    run.reach("83.hang")
    assert run.after(71)["lr"] == pytest.approx(undisturbed.after(71)["lr"] / 3)

    fail_and_retry(run)
    run.follow_guide("retry llm --continue train --with llm.yaml -p steps=120000", "120000", "100 --yes")
    run.finish()
    assert run.after(91)["lr"] > run.after(89)["lr"]
    assert [attempt[0]["step"] for attempt in run.steps()] == [0, 10, 20, 30, 40, 50, 60, 70, 81, 90]


def test_each_checkpoint_of_the_trainer_gets_one_score(daemon: RealDaemon, tmp_path: Path) -> None:
    run = trainer_run(daemon, tmp_path)
    (tasks,) = [body for _, _, body in FENCE.findall(GUIDE.read_text()) if "tasks.train.checkpoints" in body]
    env = trainer_env() | {"ORDERS": str(run.orders)}
    run.edit("tasks:\n", f"defaults: {json.dumps({'env': env})}\ntasks:\n{tasks}\n")
    fields = re.findall(r"`(checkpoint: .*each.*?)`\s+and\s+`(.*?)`", GUIDE.read_text())[0]
    run.edit("checkpoint: {path: out}", "\n    ".join(fields))
    run.edit("--save_total_limit 5", "--save_total_limit 1")
    run.edit("    metrics: ", "    retry: {window: 6h, max: 3}\n    metrics: ")
    run.edit("steps: 90", "steps: 40")
    (run.project / "eval.py").write_text(EVAL)
    (run.project / "export.py").write_text(EXPORT)

    def items() -> list[dict[str, Any]]:
        return json.loads(run.ffd("items llm/eval -o json"))

    def pass_save(order: str, count: int) -> None:
        """Wait for a checkpoint's item, because this model would reach its next save within a second."""
        run.reach(order)
        eventually(lambda: len(items()) == count, timeout_s=WAIT_S)
        (run.orders / f"{order}.taken").unlink()

    run.order("11.hang", "20.cut", "21.hang", "31.hang")
    run.ffd("submit llm.yaml")
    pass_save("11.hang", 1)
    run.reach("20.cut")
    run.daemon.kill()
    anyio.run(run.daemon.start)
    pass_save("21.hang", 2)
    run.reach("31.hang")
    run.order("evaluate")
    eventually(lambda: [each["state"] for each in items()] == ["succeeded"] * 3, timeout_s=WAIT_S)

    directory = Path(re.findall("checkpoints: (.+)", run.ffd("restart llm/train --pause"))[0])
    shutil.rmtree(directory / "checkpoint-30")
    shutil.copytree(items()[0]["values"]["item"]["path"], directory / "checkpoint-10")
    best = (directory / "checkpoint-10/model.safetensors").read_bytes()
    run.order("22.hang", "32.hang")
    run.ffd("resume llm")
    pass_save("22.hang", 4)
    pass_save("32.hang", 5)
    run.finish()
    assert [each.get("outputs", {}).get("score") for each in items()] == [-10, None, None, -20, -30, -40]
    assert (run.orders / "model.safetensors").read_bytes() == best


def check_automatic_recovery(run: Run) -> None:
    run.reach("13.hang")
    run.wait_for("why", "its last checkpoint was")
    run.daemon.kill()
    anyio.run(run.daemon.start)
    run.follow_guide("retry llm/eval")
    (run.orders / "13.hang.taken").unlink()

    for order in ("20.cut", "23.ecc", "33.hang", "47.nan"):
        run.reach(order)
    cut, outage, ecc, hang, _ = run.attempts()
    assert run.steps()[0][-1]["step"] == 19
    assert cut["cause"]["kind"] == "error"
    assert "Stale file handle" in run.ffd(f"logs llm/train --attempt {outage['attempt']}")
    assert ecc["cause"]["kind"] == "gpu-error"
    assert ecc["nodes"][0] not in hang["nodes"]
    assert "no new step" in hang["cause"]["message"]
    assert "carry_out" in run.ffd(f"logs llm/train --attempt {hang['attempt']}")  # from the recorded stacks


def roll_back_and_fix_a_bug(run: Run) -> None:
    shutil.rmtree(run.wait_for_pause() / "checkpoint-50")
    (run.orders / "58.hang").unlink(missing_ok=True)
    run.order("53.hang")
    run.follow_guide("resume llm")
    run.reach("53.hang")

    script = run.project / "train.py"
    script.write_text(BUG + script.read_text())
    slow_node = run.attempts()[-1]["nodes"][1]
    run.follow_guide("restart llm/train --without NODE", "NODE", f"{slow_node} --with llm.yaml")
    run.wait_for("describe", "ValueError: a bug")
    script.write_text(script.read_text().removeprefix(BUG))
    run.follow_guide("restart llm/train --with llm.yaml")
    run.reach("63.hang")
    assert slow_node not in run.attempts()[-1]["nodes"]


def fail_and_retry(run: Run) -> None:
    run.edit("    metrics: ", "    retry: {window: 2s}\n    metrics: ")
    run.edit("torchrun train.py", "false train.py")
    run.ffd("restart llm/train --with llm.yaml")
    run.finish(exit_code=1)
    run.edit("false train.py", "torchrun train.py")
    run.ffd("retry llm --with llm.yaml --keep-checkpoints --yes")
    run.finish()


def test_the_lightning_recipe_rolls_back_with_a_new_learning_rate(daemon: RealDaemon, tmp_path: Path) -> None:
    run = Run(daemon, tmp_path, GUIDE.with_name("resume.md"), "lightning")
    (run.project / "lightning_program.py").replace(run.project / "train.py")
    run.edit("every_n_train_steps 500", "every_n_train_steps 10 --trainer.max_steps 90")
    run.order("67.nan", "78.hang")
    run.ffd("submit lightning.yaml")

    checkpoints = run.wait_for_pause()
    good = run.after(60)
    assert len(list(checkpoints.glob("epoch=*"))) == 5
    (checkpoints / "epoch=0-step=70.ckpt").unlink()
    shutil.copy(checkpoints / "epoch=0-step=60.ckpt", checkpoints / "last.ckpt")
    (run.orders / "78.hang").unlink(missing_ok=True)
    run.edit("train.py fit", "train.py fit --model.lr 0.01")
    run.ffd("restart lightning/train --with lightning.yaml")
    run.ffd("resume lightning")
    run.finish()

    first, second = run.steps()
    assert (second[0]["step"], second[0]["weights"]) == (60, good["weights"])
    assert {(entry["restored_lr"], entry["lr"]) for entry in second} == {(0.1, 0.01)}
    assert second[0]["batch"] == first[0]["batch"]
    assert [file.name for file in checkpoints.glob("last*")] == ["last.ckpt"]
