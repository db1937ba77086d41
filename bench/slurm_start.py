"""Compare how soon ffd and sbatch start where only a modest request fits. `bench.slurm` runs this as root.

    mixed GPU models   Another user holds the three H100 nodes, and the A100 node is idle.
    backfill window    One node is free for three hours, until another user's job for all nodes starts.

Both sides submit four tasks of one GPU with a time limit of two hours, each on a new cluster. The figure is the time
until all four run. ffd has its default settings, and may take two polls and one scheduling cycle longer than sbatch.
"""

import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from support.servers.slurm import mixed_gpus
from support.slurm.slurm_user import User, slurm_user, until

from bench.table import show, verdict
from ffd.plugins.runtime.slurm.settings import SlurmSettings

TASKS_COUNT = 4
CYCLE_S = 2  # the test cluster's `bf_interval`
SCRIPT = "date +%s.%N >> stamps; sleep 600"


class Case(NamedTuple):
    conf: Sequence[str]
    occupy: Callable[[User], None]


CASES = {
    "start with mixed GPU models": Case(
        mixed_gpus("h100", "h100", "h100", "a100"), lambda user: user.occupy("--nodes=3", "--gres=gpu:h100:8")
    ),
    "start in a three-hour backfill window": Case((), lambda user: user.leave_backfill_window(180)),
}


def main() -> None:
    allowance_s = 2 * SlurmSettings().poll_ms / 1000 + CYCLE_S
    for name, case in CASES.items():
        plain_s = _start_s(case, uses_ffd=False)
        own_s = _start_s(case, uses_ffd=True)
        target = verdict(own_s, round(plain_s + allowance_s, 1), less=True)
        show([(name, f"ffd {own_s:.1f} s, sbatch {plain_s:.1f} s", target)])


def _start_s(case: Case, *, uses_ffd: bool) -> float:
    with slurm_user("", case.conf) as user:
        if uses_ffd:
            user.start_daemon()
        case.occupy(user)
        stamps = user.home / "stamps"
        user.cluster.run("touch", stamps)
        submitted_at_s = time.time()
        if uses_ffd:
            task = {"run": SCRIPT, "foreach": [*range(TASKS_COUNT)], "resources": {"gpus": 1}, "timeout": {"run": "2h"}}
            user.submit({"name": "bench", "tasks": {"task": task}})
        else:
            size = f"--array=1-{TASKS_COUNT}", "--gres=gpu:1", "--mem=1G", "--time=120"
            user.cluster.run("sbatch", *size, f"--wrap={SCRIPT}")
        until(lambda: len(stamps.read_text().split()) == TASKS_COUNT, "the start of all tasks")
        return max(map(float, stamps.read_text().split())) - submitted_at_s


if __name__ == "__main__":
    main()
