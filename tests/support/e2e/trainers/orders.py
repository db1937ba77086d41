"""Follow the test's orders on rank 0. The file `$ORDERS/23.hang` makes the program hang once, after step 23."""

import json
import os
import time
from pathlib import Path

ORDERS = Path(os.environ["ORDERS"])


def record(step, model, optimizer, **more):
    entry = {
        "attempt": int(os.environ["FFD_ATTEMPT"]),
        "ranks": int(os.environ["WORLD_SIZE"]),
        "step": step,
        "lr": optimizer.param_groups[0]["lr"],
        "weights": [parameter.double().sum().item() for parameter in model.parameters()],
    }
    with open(ORDERS / "steps", "a") as file:
        print(json.dumps(entry | more), file=file)


def take(step, action):
    """Return whether the action is ordered for this step, and mark the order as taken."""
    try:
        (ORDERS / f"{step}.{action}").rename(ORDERS / f"{step}.{action}.taken")
    except FileNotFoundError:
        return False
    return True


def carry_out(step, model):
    if take(step, "hang"):
        while (ORDERS / f"{step}.hang.taken").exists():
            print("waiting for data", flush=True)
            time.sleep(1)
    if take(step, "ecc"):
        raise RuntimeError("CUDA error: uncorrectable ECC error encountered")
    if take(step, "crash"):
        raise ValueError("a bug in the trainer")
    if take(step, "nan"):
        next(model.parameters()).data.fill_(float("nan"))
