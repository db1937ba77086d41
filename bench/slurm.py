"""Compare the Slurm runtime with plain `sbatch`, on the same Slurm and in the same run. On an empty cluster:

    sweep   the time from submission until 1,000 one-CPU tasks have run, including the wait for the first allocation
    gang    the time from submission until the program has started on all four nodes; ffd already holds the nodes

Each task appends the time to a file, so both sides are measured in the same way and neither needs to poll Slurm. As
root, the benchmark starts the test cluster (`tests/support/servers/slurm.py`) and runs there as an ordinary user. It
then runs the cases of `slurm_start` and `slurm_busy`, unless `scoring_s` is 0.
"""

import os
import shlex
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import anyio

from bench.daemon import daemon, document, scratch, until_idle
from bench.table import show, verdict
from ffd.client.client import Client

CHECKOUT = Path(__file__).resolve().parents[1]
NODES_COUNT = 4
GPUS_COUNT = 8  # a whole node, so that each replica needs a node of its own
TIMEOUT_S = 3_600


def main(tasks: str = "1000", repetitions: str = "5", scoring_s: str = "600") -> None:
    if os.geteuid() != 0:
        with tempfile.TemporaryDirectory(prefix="ffd-bench-", dir=Path.home(), ignore_cleanup_errors=True) as shared:
            anyio.run(_compare, Path(shared), int(tasks), int(repetitions))
        return
    cluster = [sys.executable, str(CHECKOUT / "tests/support/servers/slurm.py")]
    with scratch() as parent:
        os.chmod(parent, 0o755)
        directory = f"{parent}/cluster"
        subprocess.run([*cluster, "start", directory], check=True, stdout=subprocess.DEVNULL)
        try:
            command = ["env", f"PYTHONPATH={CHECKOUT}", "python", "-m", "bench.slurm", tasks, repetitions]
            subprocess.run([*cluster, "run", directory, *command], check=True)
        finally:
            subprocess.run([*cluster, "stop", directory], check=True)
    if int(scoring_s):
        env = os.environ | {"PYTHONPATH": f"{CHECKOUT}:{CHECKOUT}/tests"}
        subprocess.run([sys.executable, "-m", "bench.slurm_start"], check=True, env=env)
        subprocess.run([sys.executable, "-m", "bench.slurm_busy", scoring_s], check=True, env=env)


async def _compare(shared: Path, count: int, repetitions: int) -> None:
    plain_sweep_s = await _with_sbatch(shared / "plain-sweep", count, 1, [])
    gang_options = [f"--nodes={NODES_COUNT}", f"--gres=gpu:{GPUS_COUNT}"]
    plain_gang_s = [
        await _with_sbatch(shared / f"plain-gang-{n}", 1, NODES_COUNT, gang_options) for n in range(repetitions)
    ]
    (shared / "ffd.toml").write_text(f'[slurm]\nwork_dir = "{shared}/work"\n')
    options = ("--runtime", "slurm", "--config", str(shared / "ffd.toml"))
    async with daemon(*options) as server, server.client() as client:
        first_job = _next_job_id()
        sweep_s = await _with_ffd(client, shared / "sweep", count, {"foreach": list(range(count))})
        jobs_count = _next_job_id() - first_job - 1
    async with daemon(*options) as server, server.client() as client:
        gang = {"gang": {"replicas": NODES_COUNT}, "resources": {"gpus": GPUS_COUNT}}
        await _with_ffd(client, shared / "first-gang", NODES_COUNT, gang)  # obtains the allocation
        gang_s = [await _with_ffd(client, shared / f"gang-{n}", NODES_COUNT, gang) for n in range(repetitions)]
    plain_start_s, start_s = statistics.median(plain_gang_s), statistics.median(gang_s)
    show(
        [
            (f"{count:,} tasks, one sbatch each", f"{count / plain_sweep_s:.1f} tasks/s", ""),
            (f"{count:,} tasks, ffd", f"{count / sweep_s:.1f} tasks/s", ""),
            ("  ratio", f"{plain_sweep_s / sweep_s:.1f}", verdict(plain_sweep_s / sweep_s, 3.4)),
            ("  Slurm jobs", str(jobs_count), ""),
            ("gang start, sbatch and srun, median", f"{plain_start_s * 1000:.0f} ms", ""),
            ("gang start, ffd in a held allocation, median", f"{start_s * 1000:.0f} ms", ""),
            ("  ratio", f"{plain_start_s / start_s:.1f}", verdict(plain_start_s / start_s, 20)),
        ]
    )


def _program(stamps: Path) -> list[str]:
    return ["/bin/sh", "-c", f"date +%s.%N >> {shlex.quote(str(stamps))}"]


def _sbatch(*options: str) -> int:
    command = ["sbatch", "--parsable", "--output=/dev/null", "--time=1", "--mem=64M", *options]
    return int(subprocess.run(command, check=True, capture_output=True, text=True).stdout.partition(";")[0])


def _next_job_id() -> int:
    """Submit and cancel a held job. On an otherwise idle cluster, the IDs of two such jobs count those in between."""
    job = _sbatch("--hold", "--wrap=true")
    subprocess.run(["scancel", str(job)], check=True)
    return job


async def _with_sbatch(stamps: Path, jobs_count: int, nodes_count: int, options: list[str]) -> float:
    program = shlex.join(["srun"] * (nodes_count > 1) + _program(stamps))
    started_at_s = time.time()
    for _ in range(jobs_count):
        _sbatch("--job-name=ffd-bench", *options, f"--wrap={program}")
    elapsed_s = await _last_stamp_s(stamps, jobs_count * nodes_count) - started_at_s
    with anyio.fail_after(TIMEOUT_S):
        while (await anyio.run_process(["squeue", "--noheader", "--name=ffd-bench"])).stdout:
            await anyio.sleep(0.5)
    return elapsed_s


async def _with_ffd(client: Client, stamps: Path, count: int, fields: dict[str, object]) -> float:
    number = (await client.status()).commit_number
    started_at_s = time.time()
    await client.submit(document(stamps.name, {"task": {"command": _program(stamps), **fields}}))
    with anyio.fail_after(TIMEOUT_S):
        await until_idle(client, f"{number}.999999")
    if len(times := _stamps(stamps)) != count:
        raise RuntimeError(f"{stamps.name}: {len(times)} programs ran instead of {count}")
    return max(times) - started_at_s


def _stamps(path: Path) -> list[float]:
    return [float(line) for line in path.read_text().split()] if path.exists() else []


async def _last_stamp_s(path: Path, count: int) -> float:
    with anyio.fail_after(TIMEOUT_S):
        while len(times := _stamps(path)) < count:
            await anyio.sleep(0.1)
    return max(times)


if __name__ == "__main__":
    main(*sys.argv[1:])
