"""A program with real PyTorch data loader workers finishes its step and saves when it is stopped."""

from pathlib import Path

import pytest
from support.e2e.grace_scenario import check_all_save, loader_protection, write_workflow
from support.e2e.harness import RealDaemon
from support.e2e.staging import daemon as daemon
from support.e2e.stateful_loader import stateful_tasks
from support.forked_cli import run_ffd
from support.pytorch import pytorch_env as pytorch_env

pytestmark = [pytest.mark.server, pytest.mark.safety]

# The iterator still exists when the program exits, so Python must be able to end the worker.
PROGRAM = """
import time, ffd, torch

if __name__ == "__main__":
    ffd.should_stop()
    exec({setup!r})
    batches = iter(torch.utils.data.DataLoader(range(1000), num_workers=1, {options}))
    next(batches)
    print("started t.", flush=True)
    while not ffd.should_stop():
        time.sleep(0.1)
    for _ in range(5):
        time.sleep(0.2)
        next(batches)
    print("saved t after 1 signal.", flush=True)
"""
FUNCTION, AT_FORK = loader_protection()
INIT_OPTIONS = 'worker_init_fn=outlive_sigterm, multiprocessing_context="fork"'
TORCHRUN = {"gang": {"replicas": 1, "launcher": "torchrun"}, "run": "real.py"}
PYTHON = {"run": "python real.py"}


@pytest.mark.parametrize(
    ("task", "setup", "options"),
    [
        pytest.param(PYTHON, "", "", id="fork"),
        pytest.param(PYTHON, "", "multiprocessing_context='forkserver'", id="forkserver", marks=pytest.mark.full),
        pytest.param(PYTHON, "", "multiprocessing_context='spawn'", id="spawn", marks=pytest.mark.full),
        pytest.param(TORCHRUN, FUNCTION, INIT_OPTIONS, id="torchrun", marks=pytest.mark.full),
        pytest.param(TORCHRUN, FUNCTION + AT_FORK, "", id="torchrun-library", marks=pytest.mark.full),
    ],
)
def test_the_workers_outlast_the_save(
    daemon: RealDaemon, tmp_path: Path, pytorch_env: dict[str, str], task: dict, setup: str, options: str
) -> None:
    file = write_workflow(tmp_path / "loader", {"t": {**task, "env": pytorch_env}})
    (file.parent / "real.py").write_text(PROGRAM.format(setup=setup, options=options))
    check_all_save(lambda *arguments: run_ffd("--address", daemon.address, *arguments).stdout, file)


@pytest.mark.full
@pytest.mark.parametrize("fields", [{}, {"code": "."}], ids=["plain", "wrapped"])
def test_the_workers_of_a_stateful_loader_outlast_the_save(daemon: RealDaemon, tmp_path: Path, fields: dict) -> None:
    file = write_workflow(tmp_path / "stateful", stateful_tasks(), **fields)
    check_all_save(lambda *arguments: run_ffd("--address", daemon.address, *arguments).stdout, file)
