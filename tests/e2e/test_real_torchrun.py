"""The real torchrun starts an unchanged DDP program in a gang on the local runtime."""

import json
import os
import re
from pathlib import Path

import pytest
from support.forked_cli import run_ffd
from support.pytorch import pytorch_env as pytorch_env

pytestmark = [pytest.mark.full, pytest.mark.server]

# The gradient is 1 on rank 0 and 2 on rank 1. Two steps with their mean move the weight from 0 to -3.
PROGRAM = """
import os, signal, sys, torch, torch.distributed as dist

dist.init_process_group("gloo")
rank = dist.get_rank()
layer = torch.nn.Linear(1, 1, bias=False)
torch.nn.init.zeros_(layer.weight)
model = torch.nn.parallel.DistributedDataParallel(layer)
optimizer = torch.optim.SGD(model.parameters(), lr=1)
for step in range(2):
    optimizer.zero_grad()
    model(torch.tensor([rank + 1.0])).backward()
    optimizer.step()
print(f"rank {rank} of {dist.get_world_size()}: weight {layer.weight.item()}, pid {os.getpid()}", flush=True)
dist.barrier()
if sys.argv[1] == "fail":
    if rank == 1:
        raise ValueError("corrupt batch")
    signal.pause()  # Only ffd can end this rank.
del model
dist.destroy_process_group()
"""


def train(directory: Path, task_env: dict[str, str], mode: str) -> tuple[int, str, str]:
    """Run the gang, and return the exit code and output of `ffd run`, and the task's logs."""
    (directory / "ddp.py").write_text(PROGRAM)
    task = {"gang": {"replicas": 2, "launcher": "torchrun"}, "run": f"ddp.py {mode}", "env": task_env}
    (directory / "ddp.json").write_text(json.dumps({"name": "ddp", "tasks": {"train": task}}))
    options = {"env": {"HOME": str(directory), "PATH": os.defpath}, "cwd": directory, "merges_stderr": True}
    result = run_ffd("run", "ddp.json", **options)
    return result.returncode, result.stdout, run_ffd("logs", "ddp", **options).stdout


def test_two_replicas_average_their_gradients(tmp_path: Path, pytorch_env: dict[str, str]) -> None:
    code, output, logs = train(tmp_path, pytorch_env, "succeed")
    assert code == 0, output + logs
    for rank in range(2):
        assert f"train#1:{rank} | rank {rank} of 2: weight -3.0" in logs


def test_an_exception_in_one_rank_stops_the_gang(tmp_path: Path, pytorch_env: dict[str, str]) -> None:
    code, output, logs = train(tmp_path, pytorch_env, "fail")
    assert code == 1 and re.search(r"ddp.1 failed .* rank 1 .*exit code 1: ValueError: corrupt batch", output), (
        output + logs
    )
    assert re.search(r"train#1:1 \|.*ValueError: corrupt batch", logs)
    workers = re.findall(r"weight -3.0, pid (\d+)", logs)
    assert len(workers) == 2 and not [pid for pid in workers if Path("/proc", pid, "cwd").exists()]
