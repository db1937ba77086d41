"""A seeded mix of the workflows that ML teams run, with 4.3 task instances on average.

The variables in `env` tell `programs` what to do. `UNITS` is a task's mean duration, relative to the others.
"""

import random
from typing import Any

from bench.daemon import document
from ffd.protocol.shapes import Submission

PROJECTS = tuple(f"team-{number:02}" for number in range(20))
SECRET, SECRET_VALUE = "tracker/token", "not-a-real-token"
BROKEN_SHARE, URGENT_SHARE, DATASETS_COUNT = 0.01, 0.1, 10
GPU_UNITS = 12.5  # the GPU time of an average workflow


def _task(units: float, gpus: int = 0, reads: str = "", **fields: Any) -> dict[str, Any]:
    """Describe a task. `reads` names the task whose outputs it gets."""
    env = {"UNITS": str(units), **fields.pop("env", {})}
    if reads:
        env |= {"READS": reads, "UPSTREAM": f"${{{{ tasks.{reads}.outputs.value }}}}"}
    resources = {"gpus": gpus, "cpus": 4 * gpus or 1}
    retry = {"max": 2, "backoff": "200ms"}
    return {"run": "main", "env": env, "resources": resources, "retry": retry, "outputs": {"value": "string"}, **fields}


def _training(name: str, gpus: int, replicas: int) -> bytes:
    secrets = {"TRACKER_TOKEN": SECRET}
    tasks = {
        "prepare": _task(0.2, env={"DATASET": "${{ params.dataset }}"}, cache=True),
        "train": _task(4, gpus, needs=["prepare"], env={"USES_SDK": "1"}, gang=replicas, secrets=secrets),
        "evaluate": _task(1, 1, "train"),
    }
    return _document(name, tasks)


def _fan_out(name: str, units: float, **items: Any) -> bytes:
    return _document(name, {"trial": _task(units, 1, **items), "evaluate": _task(0.1, reads="trial")})


def _document(name: str, tasks: dict[str, Any]) -> bytes:
    tasks["evaluate"]["env"]["IS_BROKEN"] = "${{ params.is_broken }}"
    return document(name, tasks, params={"dataset": 0, "is_broken": False})


MIX = {  # workflow file: percent
    _training("finetune", 1, 1): 20,
    _training("ablation", 2, 1): 12,
    _training("distill", 4, 1): 8,
    _training("train", 8, 1): 7,
    _training("pretrain", 8, 2): 2.5,
    _training("pretrain-large", 8, 8): 0.5,
    _fan_out("sweep", 2, foreach=list(range(8)), max_parallel=4): 15,
    _fan_out("benchmarks", 1, matrix={"suite": ["code", "math"], "shots": [0, 5]}): 35,
}
NIGHTLY = Submission(source=document("nightly", {"report": _task(0.1)}), project="operations")


def submissions(count: int) -> list[Submission]:
    """Return the workflows in the order of submission. The first projects submit the most, and so must borrow."""
    rng, weights = random.Random(1), [1 / (5 + number) for number in range(len(PROJECTS))]
    return [
        Submission(
            source=rng.choices(list(MIX), list(MIX.values()))[0],
            project=rng.choices(PROJECTS, weights)[0],
            params={"dataset": rng.randrange(DATASETS_COUNT), "is_broken": rng.random() < BROKEN_SHARE},
            priority=700 if rng.random() < URGENT_SHARE else 500,
            labels={"run": str(number)},
            key=f"run-{number}",
        )
        for number in range(count)
    ]
