"""Trainings with real libraries, whose code and settings are edited while they are queued."""

import json
from collections.abc import Callable
from pathlib import Path

from support import pytorch

# Each @ is the version: 1 at the first submission, 2 at the second, and 3 when the jobs start.
PROJECT = {
    "net.py": "WIDTH = @",
    "conf/config.yaml": "defaults: [{optimizer: sgd}, _self_]\nsteps: @",
    "conf/optimizer/sgd.yaml": "_target_: torch.optim.SGD\nlr: @",
    "with_hydra.py": """
import hydra, torch
import net

@@hydra.main(version_base=None, config_path="conf", config_name="config")
def main(config):
    optimizer = hydra.utils.instantiate(config.optimizer, torch.nn.Linear(1, 1).parameters())
    print("versions", @, net.WIDTH, config.steps, optimizer.defaults["lr"])

main()
""",
    "fit.yaml": "trainer: {max_steps: @, enable_progress_bar: false, accelerator: cpu}\nmodel: {lr: @}",
    "with_lightning.py": """
import lightning, torch
from lightning.pytorch.cli import LightningCLI
import net

class Widths(torch.utils.data.Dataset):
    def __len__(self): return 4
    def __getitem__(self, index): return torch.tensor([float(net.WIDTH)])

class Model(lightning.LightningModule):
    def __init__(self, lr: int):
        super().__init__()
        self.save_hyperparameters()
        self.layer = torch.nn.Linear(1, 1)
    def train_dataloader(self):
        return torch.utils.data.DataLoader(Widths(), num_workers=1, multiprocessing_context="spawn")
    def training_step(self, batch):
        self.width = int(batch)
        return self.layer(batch).sum()
    def configure_optimizers(self): return torch.optim.SGD(self.parameters(), self.hparams.lr)

if __name__ == "__main__":
    cli = LightningCLI(Model)
    print("versions", @, cli.model.width, cli.trainer.global_step, cli.model.hparams.lr)
""",
    "arguments.yaml": "output_dir: out\nmax_steps: @\nuse_cpu: true\nreport_to: none\ndisable_tqdm: true",
    "small/config.json": '{"model_type": "gpt2", "n_layer": @, "n_head": 1, "n_embd": 4, "vocab_size": 8}',
    "with_transformers.py": """
import sys, transformers as hf
import net

(arguments,) = hf.HfArgumentParser(hf.TrainingArguments).parse_yaml_file(sys.argv[1])
model = hf.AutoModelForCausalLM.from_config(hf.AutoConfig.from_pretrained("small"))
trainer = hf.Trainer(model, arguments, train_dataset=[{"input_ids": [1, 2], "labels": [1, 2]}] * 32)
trainer.train()
trainer.save_model()
saved = hf.AutoModelForCausalLM.from_pretrained("out")
print("versions", @, net.WIDTH, trainer.state.global_step, saved.config.n_layer)
""",
    "out/config.json": "{}",  # an earlier job's output
}
COMMANDS = {
    "hydra": ("hydra", "python with_hydra.py"),
    "lightning": ("trainers", "python with_lightning.py fit --config fit.yaml"),
    "transformers": ("trainers", "python with_transformers.py arguments.yaml"),
}


def environments() -> list[Path]:
    return [pytorch.programs().parent, *(pytorch.programs_with(name).parent for name in ("hydra", "trainers"))]


def check_versions(ffd: Callable[..., str], project: Path, library: str, environments_dir: Path) -> None:
    """Queue two versions of a training, edit it again, and check that each job runs its own. `ffd` runs a command."""
    packages, command = COMMANDS[library]
    env = {
        "PATH": f"{environments_dir}/pytorch/bin:/usr/bin:/bin",
        "PYTHONPATH": f"{environments_dir}/{packages}/{pytorch.SITE_PACKAGES}",
        "HF_HUB_OFFLINE": "1",
        "USER": "test",  # PyTorch needs a user name.
        **pytorch.LOOPBACK,
    }
    for version in "123":
        for name, text in PROJECT.items():
            if name != "out/config.json" or version == "1":
                (project / name).parent.mkdir(parents=True, exist_ok=True)
                (project / name).write_text("@".join(part.replace("@", version) for part in text.split("@@")))
        for path in (project, *project.rglob("*")):
            path.chmod(0o777)  # A cluster's user writes here.
        if version != "3":
            task = {"run": command, "env": env, "workdir": str(project), "approve": ["group:leads"]}
            (project / "flow.json").write_text(json.dumps({"name": library, "tasks": {"t": task}}))
            ffd("submit", str(project / "flow.json"))
    for version in "12":
        handle = f"{library}.{version}"
        ffd("approve", f"{handle}/t")
        ffd("wait", handle, "--timeout", "600s")
        log = ffd("logs", handle)
        assert " ".join(("versions", *version * 4)) in log, log
        assert not json.loads(ffd("get", handle, "-o", "json"))["doubts"]
