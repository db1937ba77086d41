"""Cached programs that use Hydra, Lightning and Hugging Face run once, and again after their files change."""

import os
import shlex
import shutil
import sys
from pathlib import Path

import pytest
from support.e2e.recorded_reads import changed_files, hits, hydra_env, write
from support.e2e.staging import daemon, submit_directory, succeed
from support.pytorch import trainer_env

__all__ = ["daemon", "submit_directory"]  # fixtures
pytestmark = [pytest.mark.server, pytest.mark.full, pytest.mark.safety, pytest.mark.timeout(900)]

HYDRA = """
import hydra, logging, mine
@hydra.main(version_base=None, config_path="conf", config_name="config")
def main(config):
    logging.info("training")
    directory = hydra.core.hydra_config.HydraConfig.get().runtime.output_dir
    print(config.lr, mine.x, file=open(directory + "/result.txt", "w"))
main()
"""
LIGHTNING = """
import lightning, torch
class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = torch.nn.Linear(1, 1)
    def training_step(self, batch):
        self.log("loss", loss := self.layer(batch).sum())
        return loss
    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)
rows = torch.tensor([[float(row)] for row in open("rows.txt")])
lightning.Trainer(max_epochs=3, accelerator="cpu").fit(Model(), torch.utils.data.DataLoader(rows))
"""
TRAINER = """
import sys, torch, transformers
config = transformers.GPT2Config(n_layer=1, n_head=1, n_embd=4, vocab_size=8, n_positions=4)
rows = [dict.fromkeys(("input_ids", "labels"), torch.tensor([int(row)] * 2)) for row in open("rows.txt")]
[arguments] = transformers.HfArgumentParser(transformers.TrainingArguments).parse_args_into_dataclasses()
trainer = transformers.Trainer(transformers.GPT2LMHeadModel(config), arguments, train_dataset=rows)
trainer.train()
trainer.save_model()
"""
TRAINER_OPTIONS = "--output_dir out --use_cpu --max_steps 4 --save_steps 1 --save_total_limit 2 --report_to none"


def assert_settled(daemon, tasks):
    run = succeed(daemon, tasks)
    assert (hits(run), list(run.doubts)) == (set(tasks), []), run.why()


def test_hydra_with_an_editable_package(daemon):
    env = hydra_env()
    write({"train.py": HYDRA, "conf/config.yaml": "lr: 1", "lib/mine.py": "x = 1"})
    write({"site/mine.pth": os.path.abspath("lib"), "site/sitecustomize.py": "import site; site.addsitedir('site')"})
    env["PYTHONPATH"] += os.pathsep + os.path.abspath("site")
    command = f"{shlex.quote(sys.executable)} -B train.py"
    tasks = {"one": {"run": command}, "sweep": {"run": f"{command} --multirun lr=1,2"}}
    tasks = {name: task | {"cache": True, "env": env} for name, task in tasks.items()}
    succeed(daemon, tasks)
    assert_settled(daemon, tasks)
    for name, text in (("conf/config.yaml", "lr: 2"), ("lib/mine.py", "x = 2")):
        write({name: text})
        assert changed_files(succeed(daemon, tasks)) == dict.fromkeys(tasks, name)
        assert_settled(daemon, tasks)


def test_lightning_and_the_trainer(daemon):
    write({"fit.py": LIGHTNING, "tune.py": TRAINER, "rows.txt": "1\n2\n"})
    commands = {"lightning": "python fit.py", "trainer": f"python tune.py {TRAINER_OPTIONS}"}
    env = trainer_env() | {"HF_HOME": os.path.abspath("hub")}
    tasks = {name: {"run": command, "cache": True, "env": env} for name, command in commands.items()}
    succeed(daemon, tasks)
    assert_settled(daemon, tasks)
    assert_settled(daemon, tasks)

    shutil.rmtree("lightning_logs/version_0/checkpoints")
    os.remove("out/model.safetensors")
    assert not hits(succeed(daemon, tasks))
    assert Path("out/model.safetensors").exists() and list(Path().glob("lightning_logs/*/checkpoints/*.ckpt"))
    assert_settled(daemon, tasks)
