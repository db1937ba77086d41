"""A stand-in for torchrun with two NCCL ranks per replica, for machines without PyTorch. In attempt 1, rank 1 hangs.

Like torchrun's dynamic rendezvous, it numbers the nodes in an order of its own, so rank 1 is in the last replica. With
the argument `watchdog`, the ranks write flight recorder dumps and time out. The hung rank ignores SIGTERM.
"""

import os
import pickle
import signal
import subprocess
import sys
import time


def launch() -> None:
    nodes_count = int(os.environ["NNODES"])
    first = 2 * (nodes_count - 1 - int(os.environ["NODE_RANK"]))
    env = {**os.environ, "WORLD_SIZE": str(2 * nodes_count), "LOCAL_WORLD_SIZE": "2", "TORCHELASTIC_RUN_ID": "none"}
    env["TORCH_FR_DUMP_TEMP_FILE"] = "trace_"
    command = [sys.executable, *sys.argv]
    ranks = [subprocess.Popen(command, env={**env, "RANK": str(first + n), "LOCAL_RANK": str(n)}) for n in (0, 1)]
    sys.exit(max(rank.wait() for rank in ranks))


def dump(number: int, is_retired: bool) -> None:
    entry = {
        "process_group": ("0", "default_pg"),
        "collective_seq_id": number,
        "profiling_name": "nccl:all_reduce",
        "state": "completed" if is_retired else "scheduled",
        "retired": is_retired,
        "time_created_ns": time.time_ns(),
        "frames": [{"filename": os.path.abspath("train.py"), "line": 26, "name": "step"}],
    }
    if "watchdog" in sys.argv:
        with open(os.environ["TORCH_FR_DUMP_TEMP_FILE"] + os.environ["RANK"], "wb") as file:
            pickle.dump({"entries": [entry]}, file, protocol=2)


def load() -> None:
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    dump(6, is_retired=True)
    time.sleep(600)


def all_reduce() -> None:
    dump(7, is_retired=False)
    time.sleep(5 if "watchdog" in sys.argv else 600)
    raise RuntimeError("Watchdog caught collective operation timeout")


if __name__ == "__main__" and os.environ["FFD_ATTEMPT"] == "1":
    print("started", flush=True)
    if "TORCHELASTIC_RUN_ID" not in os.environ:
        launch()
    elif os.environ["RANK"] == "1":
        load()
    else:
        all_reduce()
