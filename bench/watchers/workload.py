"""The runs that keep 400 nodes full: about 600 run, and 1,400 wait for quota or for room."""

import random

from bench.daemon import document
from ffd.protocol.shapes import Submission

NODES = "400x8:H100"
PROJECTS = tuple(f"team-{number:02}" for number in range(30))
NOMINAL_GPUS = 400 * 8 // len(PROJECTS)
RUNS_COUNT = 2_000
RUNS_PER_S = 5
MEAN_DURATION_S = 600 / RUNS_PER_S
SIZES = {(1, 1): 35, (2, 1): 20, (4, 1): 20, (8, 1): 17, (8, 2): 5, (8, 4): 2, (8, 8): 1}  # (GPUs, replicas): percent


def submission(rng: random.Random) -> Submission:
    """Draw a run with one task. Half of the runs have a timeout, from which the daemon forecasts their end."""
    gpus, replicas = rng.choices(list(SIZES), list(SIZES.values()))[0]
    task = {
        "command": ["true"],
        "resources": {"gpus": gpus},
        "gang": replicas,
        "env": {"VIRTUAL_DURATION": f"{1 + int(rng.expovariate(1 / MEAN_DURATION_S))}s"},
        **({"timeout": "4h"} if rng.random() < 0.5 else {}),
    }
    return Submission(source=document(f"train-{gpus}x{replicas}", {"train": task}), project=rng.choice(PROJECTS))
