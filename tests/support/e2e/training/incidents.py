"""Run a training program with the faults that a test orders: `incidents.py PROGRAM STEPS`.

The orders are empty files in the directory $ORDERS, named ATTEMPT.ORDER or, for one rank, ATTEMPT.ORDER.RANK. An
attempt waits for `start`, and then trains slowly until it is ordered to `finish`, `hang` or raise one of `ERRORS`.
"""

import errno
import os
import runpy
import select
import shutil
import signal
import sys
from pathlib import Path

import monitor

VERSION = "old"
ORDERS, ATTEMPT, RANK = Path(os.environ["ORDERS"]), os.environ["FFD_ATTEMPT"], os.environ["RANK"]
ERRORS = {
    "ecc": RuntimeError("CUDA error: uncorrectable ECC error encountered"),
    "broken": RuntimeError("CUDA error: an illegal memory access was encountered"),
    "outage": OSError(errno.ESTALE, "Stale file handle", "out/model"),
}


def is_ordered(order):
    return (ORDERS / f"{ATTEMPT}.{order}").exists() or (ORDERS / f"{ATTEMPT}.{order}.{RANK}").exists()


def pause():
    select.select([], [], [], 0.1)


def obey():
    for order, error in ERRORS.items():
        if is_ordered(order):
            raise error
    while is_ordered("hang"):
        print("warning: still waiting for the next batch", flush=True)
        pause()


class OrderedMonitor(monitor.Monitor):
    def __init__(self):
        self.is_stopping = False
        signal.signal(signal.SIGTERM, self._stop)

    def report(self, step):
        obey()
        if RANK == "0":
            print(f"step {step} lr 0.01", flush=True)
            with (ORDERS / f"{ATTEMPT}.steps").open("a") as steps:
                print(step, file=steps)
        if not is_ordered("hurry"):
            pause()
        if is_ordered("finish"):
            self.is_stopping = True


def run(program, argument):
    sys.argv = [program, argument]
    runpy.run_path(program)


def main(program, steps):
    monitor.Monitor = OrderedMonitor
    if RANK == "0" and not os.path.exists("out/model"):
        run(program, "init")
    (ORDERS / f"{ATTEMPT}.{RANK}.ready").touch()
    while not (is_ordered("start") and os.path.exists("out/model")):
        pause()
    obey()
    run(program, steps)
    if RANK == "0":
        shutil.copy("out/model", ORDERS / f"model.{VERSION}")


main(*sys.argv[1:])
