"""Measure the CPU time that the recording of reads adds to a scikit-learn task and to a small PyTorch training.

Each pair is one run of a real daemon, with the same program in a task with `cache` and in one without. They share one
CPU at the same time, so that noise affects them alike. `recorded_reads 3` runs 3 pairs.
"""

import asyncio
import os
import shlex
import sys
from pathlib import Path
from random import Random
from statistics import median

from bench.daemon import Daemon, daemon, document, scratch
from bench.saved_state import ROOT
from bench.table import show, verdict

TARGET_RATIO = 1.03
POLL_S = 0.2
SCIKIT_LEARN = """
import numpy
from sklearn.ensemble import RandomForestClassifier
from sklearn.model_selection import cross_val_score
rows = numpy.concatenate([numpy.loadtxt(path) for path in sorted(glob.glob("data/*"))])
cross_val_score(RandomForestClassifier(random_state=0), rows[:, 1:], rows[:, 0])
"""
PYTORCH = """
import numpy, torch
model = torch.nn.Sequential(torch.nn.Linear(8, 256), torch.nn.ReLU(), torch.nn.Linear(256, 2))
optimizer = torch.optim.Adam(model.parameters())
for epoch in range(10):
    for path in sorted(glob.glob("data/*")):
        rows = torch.tensor(numpy.loadtxt(path), dtype=torch.float32)
        optimizer.zero_grad()
        torch.nn.functional.cross_entropy(model(rows[:, 1:]), rows[:, 0].long()).backward()
        optimizer.step()
"""
FRAME = """import glob, os, time
{program}
with open(os.environ["FFD_TASK"] + ".seconds", "w") as file:
    print(time.process_time(), file=file)
"""


async def run_pair(server: Daemon, directory: str, python: str, env: dict[str, str], number: int) -> list[float]:
    """Return the CPU seconds of the program without and with recording."""
    script = f"taskset -c {max(os.sched_getaffinity(0))} {shlex.quote(python)} train.py {number}"
    task = {"run": script, "env": {"OMP_NUM_THREADS": "1", **env}}
    tasks = {"plain": task, "cached": {**task, "cache": True}}
    async with server.client() as client:
        accepted = await client.submit(document("pair", tasks), base_dir=directory)
        while not (page := await client.get(str(accepted.workflow))).ended_at_ms:
            await asyncio.sleep(POLL_S)
    assert page.state == "succeeded", page.cause
    return [float(Path(directory, f"{name}.seconds").read_text()) for name in tasks]


async def compare(directory: str, pairs_count: int) -> None:
    sys.path.append(str(ROOT / "tests"))
    from support import pytorch, scikit_learn

    programs = {
        "scikit-learn": (SCIKIT_LEARN, sys.executable, {"PYTHONPATH": str(scikit_learn.packages())}),
        "PyTorch": (PYTORCH, str(pytorch.programs() / "python"), {}),
    }
    async with daemon(inside=directory) as server:
        for name, (program, python, env) in programs.items():
            Path(directory, "train.py").write_text(FRAME.format(program=program))
            pairs = [await run_pair(server, directory, python, env, number) for number in range(1 + pairs_count)]
            del pairs[0]  # The first pair warms up.
            plain_s, cached_s = map(median, zip(*pairs, strict=True))
            ratios = [cached / plain for plain, cached in pairs]
            remark = f"{median(ratios):.3f} times ({min(ratios):.3f} to {max(ratios):.3f}), "
            remark += verdict(median(ratios), TARGET_RATIO, less=True)
            show([(name, f"{cached_s:.2f} s against {plain_s:.2f} s", remark)])


def main(pairs: str = "7") -> None:
    random = Random(0)
    with scratch() as directory:
        Path(directory, "data").mkdir()
        for shard in range(50):
            rows = ([row % 2, *(random.gauss(row % 2, 1) for _ in range(8))] for row in range(32))
            Path(directory, f"data/{shard}.txt").write_text("\n".join(" ".join(map(str, row)) for row in rows))
        asyncio.run(compare(directory, int(pairs)))
