"""Train on two nodes across three time limits, with the program in tests/support/e2e/training.

As a script on the login node, this file is the program's monitor: `slurm_training.py STEP...`. It holds rank 0 once at
each of the steps, until the attempt is stopped. It prints its address, and then the first step of each attempt.
"""

import asyncio
import contextlib
import shutil
import sys

from support.servers.slurm import ADDRESSES, CHECKOUT, LOGIN
from support.slurm.slurm_user import slurm_user, until

HELD_STEPS, STEPS_COUNT, SAVE_EVERY = (23, 45, 67), 80, 7


def submit_training(user, name, pool, held_steps):
    user.spawn(name, sys.executable, __file__, *held_steps, env={"PYTHONPATH": CHECKOUT / "tests"})
    address = until(lambda: (user.home / f"{name}.log").read_text().split(), "the monitor")[0]
    command, stored = [sys.executable, "train_numpy.py"], {"model": {"path": "out/model", "store": True}}
    train = {
        "command": [*command, STEPS_COUNT],
        "gang": 2,
        "resources": {"gpus": 1, "cpus": 20, "labels": {"slurm-pool": pool}},  # too large for two on a node
        "inputs": {"out/model": "${{ tasks.init.artifacts.model.uri }}"},
        "checkpoint": {"path": "out", "grace": "4s"},
    }
    defaults = {"artifacts": stored, "env": {"TRAINING_MONITOR": address, "OPENBLAS_NUM_THREADS": "1"}}
    tasks = {"init": {"command": [*command, "init"], "resources": {"cpus": 1}}, "train": train}
    user.submit({"name": name, "code": ".", "defaults": defaults, "tasks": tasks}, user.home / "project")


def model(user, name, task):
    user.ffd("artifact", "get", f"{name}/{task}", "model", f"{name}.{task}")
    return (user.home / f"{name}.{task}").read_bytes()


def check_training():
    # With one infrastructure retry and no other, the run fails if the time limits count as failures.
    with slurm_user('[slurm]\nidle_ms = "5s"\n[limits]\ninfrastructure_retries_count = 1\n') as user:
        shutil.copytree(CHECKOUT / "tests/support/e2e/training", user.home / "project")
        user.start_daemon()
        submit_training(user, "whole", "main", ())
        assert user.wait("whole") == "succeeded"
        submit_training(user, "limited", "short", HELD_STEPS)
        log = user.home / "limited.log"
        for count in range(len(HELD_STEPS)):
            until(lambda: len(log.read_text().split()) > count + 2, "the next attempt")  # noqa: B023
        assert user.wait("limited") == "succeeded"

        assert user.causes("whole")["train", 0] == [""]
        assert user.causes("limited")["train", 0] == ["preempted", "preempted", "preempted", ""]
        assert model(user, "limited", "train") == model(user, "whole", "train") != model(user, "whole", "init")
        first_steps = [*map(int, log.read_text().split()[2:])]
        for held, resumed in zip(HELD_STEPS, first_steps, strict=True):
            assert held - SAVE_EVERY <= resumed <= held + 1, first_steps
        user.wait_until_nothing_is_left()


async def monitor(held_steps):
    async def serve(reader, writer):
        is_first = True
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            async for line in reader:
                rank, step = map(int, line.split())
                if is_first and rank == 0:
                    print(step, flush=True)
                is_first = False
                if rank == 0 and step in held_steps:
                    held_steps.remove(step)
                else:
                    writer.write(b".")

    server = await asyncio.start_server(serve, ADDRESSES[LOGIN])
    print(f"{ADDRESSES[LOGIN]}:{server.sockets[0].getsockname()[1]}", flush=True)
    await server.serve_forever()


if __name__ == "__main__":
    asyncio.run(monitor({*map(int, sys.argv[1:])}))
