"""Compare ffd with job arrays and dependencies on a busy Slurm cluster. `bench.slurm` runs this as root.

    scattered   Another user holds seven GPUs of each node, and keeps submitting short jobs for the eighth.
    QOS         Each user may have four GPUs. The other user keeps submitting short jobs.
    chain       The other user holds three nodes, and keeps submitting jobs of a higher priority for the fourth.
    billing     Training on eight GPUs is followed by scoring on one CPU. The figures come from sacct.

Each measurement has a new cluster, on which root is the other user. Both sides declare the same time limit, and ffd has
its default settings.
"""

import sys
import time
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from support.servers.slurm import ACCOUNTING
from support.slurm.slurm_user import User, slurm_user, until

from bench.table import show, verdict
from ffd.plugins.runtime.slurm.settings import SlurmSettings

TRAINING_S = 30


class Step(NamedTuple):
    """A task or a sweep, which starts after the previous step."""

    gpus_count: int
    duration_s: int
    count: int = 1


class Case(NamedTuple):
    """The user's work, the greatest acceptable ratio of times, and the other user's permanent and recurring jobs."""

    steps: list[Step]
    target: float
    permanent: str
    recurring: str
    qos: str = ""


SWEEP, SHORT_JOB = [Step(1, 30, 12)], "--gres=gpu:1 sleep 10"
CASES = {
    "sweep on scattered GPUs": Case(SWEEP, 1.15, "--nodes=4 --gres=gpu:7", SHORT_JOB),
    "sweep under a QOS": Case(SWEEP, 1.15, "--gres=gpu:3", SHORT_JOB, "MaxTRESPerUser=gres/gpu=4"),
    "chain of ten": Case([Step(8, 3)] * 10, 1 / 3, "--nodes=3 --gres=gpu:8", "--priority=TOP --gres=gpu:8 sleep 20"),
}


def main(scoring_s: str) -> None:
    pipeline = [Step(8, TRAINING_S), Step(0, int(scoring_s))]
    with ThreadPoolExecutor() as pool:  # these two only sleep, and take the longest
        bills = [pool.submit(_billed_s, pipeline, uses_ffd) for uses_ffd in (False, True)]
        for name, case in CASES.items():
            plain_s, own_s = pool.map(_elapsed_s, (case, case), (False, True))
            ratio = own_s / plain_s
            times = f"ffd {own_s:.1f} s, sbatch {plain_s:.1f} s, ratio {ratio:.2f}"
            show([(name, times, verdict(ratio, case.target, less=True))])
        plain_s, own_s = (each.result() for each in bills)
    target = verdict(own_s, plain_s + SlurmSettings().idle_ms / 1000, less=True)
    show([("time for which GPUs are billed", f"ffd {own_s} s, sbatch {plain_s} s", target)])


def _elapsed_s(case: Case, uses_ffd: bool) -> float:
    with slurm_user("", ACCOUNTING if case.qos else ()) as user:
        if case.qos:
            user.cluster.set_qos(case.qos)
        if uses_ffd:
            user.start_daemon()
        user.occupy(*case.permanent.split())
        loop = f"while :; do srun --job-name=recurring --mem=1G --time=1 {case.recurring}; sleep 2; done"
        user.cluster.run("sh", "-c", f"({loop}) >/dev/null 2>&1 &", as_root=True)
        until(lambda: user.cluster.run("squeue", "-h", "--name=recurring", "--states=R").stdout, "the other user")
        return _run(user, case.steps, uses_ffd)


def _billed_s(steps: list[Step], uses_ffd: bool) -> int:
    with slurm_user("", ACCOUNTING) as user:
        if uses_ffd:
            user.start_daemon()
        _run(user, steps, uses_ffd)
        until(lambda: "gpu" not in user.cluster.run("squeue", "--format=%b").stdout, "the release of the GPUs")
        jobs = user.cluster.run("sacct", "-XnP", "--starttime=now-1days", "--format=ElapsedRaw,AllocTRES").stdout
        return sum(int(line.partition("|")[0]) for line in jobs.splitlines() if "gres/gpu" in line)


def _run(user: User, steps: list[Step], uses_ffd: bool) -> float:
    """Submit the steps, and return the time until the last program has ended."""
    user.cluster.run("touch", "stamps")
    started_at_s, stamps = time.time(), user.home / "stamps"
    tasks: dict[str, Any] = {}
    after: list[str] = []
    for index, step in enumerate(steps):
        script, minutes = f"sleep {step.duration_s}; date +%s.%N >> {stamps}", step.duration_s // 60 + 2
        if uses_ffd:
            tasks[f"step{index}"] = {
                "run": script,
                "needs": list(tasks)[-1:],
                "foreach": list(range(step.count)),
                "resources": {"gpus": step.gpus_count, "cpus": 1, "memory": "1Gi"},
                "timeout": {"run": f"{minutes}m"},
            }
        else:
            size = f"--array=1-{step.count}", f"--gres=gpu:{step.gpus_count}", "--mem=1G", f"--time={minutes}"
            job = user.cluster.run("sbatch", "--parsable", *size, *after, f"--wrap={script}").stdout.strip()
            after = [f"--dependency=afterok:{job}"]
    if uses_ffd:
        user.submit({"name": "bench", "tasks": tasks})
    while len(times := stamps.read_text().split()) < sum(step.count for step in steps):
        if time.time() - started_at_s > 600 + sum(step.duration_s for step in steps):
            raise TimeoutError(f"only {len(times)} programs have ended")
        time.sleep(1)
    return max(map(float, times)) - started_at_s


if __name__ == "__main__":
    main(*sys.argv[1:])
