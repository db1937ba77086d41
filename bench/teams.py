"""Measure one team's submit latency while another team floods the daemon from separate processes.

The baseline is the same daemon without the flood. Quiet and flooded periods alternate, so that both see the same
machine. The last row repeats the flood with the limit on a team's request rate out of reach.

The target is a p99 during the flood of at most twice the baseline's.
"""

import random
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import anyio

from bench.daemon import Daemon, document, scratch
from bench.table import show
from ffd.client.client import Client
from ffd.errors import Unavailable
from ffd.plugins.auth.tokens import digest

PROCESSES_COUNT, CALLS_COUNT = 2, 64  # flooding processes, and concurrent calls in each
ROUNDS_COUNT = 3
PAUSE_S = 0.02  # mean time between the submissions that are measured
SOURCE = document("w", {"t": {"run": "true", "approve": ["user:nobody"]}})


async def flood(address: str) -> None:
    async def submit(client: Client) -> None:
        while True:
            with suppress(Unavailable):
                await client.submit(SOURCE, project="research/llm")

    async with await Client.connect(address, token="token-research") as client, anyio.create_task_group() as group:
        await client.submit(SOURCE, project="research/llm")
        print("flooding", flush=True)
        for _ in range(CALLS_COUNT):
            group.start_soon(submit, client)


async def latencies_ms(client: Client, seconds: float) -> list[float]:
    samples, end_s = [], time.perf_counter() + seconds
    while (started_s := time.perf_counter()) < end_s:
        await client.submit(SOURCE, project="robotics")
        samples.append((time.perf_counter() - started_s) * 1e3)
        await anyio.sleep(random.uniform(0, 2 * PAUSE_S))
    return samples


async def flooded_ms(server: Daemon, client: Client, seconds: float) -> tuple[list[float], float]:
    """Return the latencies during a flood, and the flood's submissions per second."""
    command = [sys.executable, "-m", "bench.teams", server.address]
    floods = [subprocess.Popen(command, stdout=subprocess.PIPE) for _ in range(PROCESSES_COUNT)]
    try:
        for process in floods:
            assert process.stdout is not None and process.stdout.readline()
        await latencies_ms(client, 0.5)
        first = (await client.submit(SOURCE, project="robotics")).workflow
        samples = await latencies_ms(client, seconds)
        last = (await client.submit(SOURCE, project="robotics")).workflow
        return samples, (last - first - len(samples)) / seconds
    finally:
        for process in floods:
            process.kill()
            process.communicate()


async def measure(seconds: float, limits: str = "") -> tuple[list[float], list[float], float]:
    """Return the quiet latencies, the flooded latencies and the flood's submissions per second."""
    with scratch() as directory:
        tokens, config = Path(directory, "tokens.toml"), Path(directory, "ffd.toml")
        entry = '[[token]]\nname = "{0}"\nsha256 = "{1}"\nprojects = ["{0}"]\n'
        tokens.write_text("".join(entry.format(team, digest(f"token-{team}")) for team in ("research", "robotics")))
        tokens.chmod(0o600)
        config.write_text(f'[daemon]\ntokens_file = "{tokens}"\n[limits]\nlive_workflows_count = 1_000_000\n{limits}')
        server = Daemon(Path(directory), "--runtime", "virtual", "--config", str(config))
        quiet, flooded, rate = [], [], 0.0
        try:
            await server.start()
            async with await Client.connect(server.address, token="token-robotics") as client:
                for _ in range(ROUNDS_COUNT):
                    await latencies_ms(client, 0.5)
                    quiet += await latencies_ms(client, seconds / ROUNDS_COUNT)
                    samples, per_s = await flooded_ms(server, client, seconds / ROUNDS_COUNT)
                    flooded, rate = flooded + samples, rate + per_s / ROUNDS_COUNT
        finally:
            server.stop()
        return quiet, flooded, rate


def percentile(samples: list[float], fraction: float) -> float:
    return sorted(samples)[int(fraction * (len(samples) - 1))]


def main(seconds: str = "30") -> None:
    quiet, flooded, rate = anyio.run(measure, float(seconds))
    _, unlimited, unlimited_rate = anyio.run(measure, float(seconds) / 3, "team_requests_count = 1_000_000")
    rows = []
    for name, samples, per_s in (
        ("baseline: submit p99, quiet", quiet, 0.0),
        ("submit p99 while another team floods", flooded, rate),
        ("the same without limits.team_requests_count", unlimited, unlimited_rate),
    ):
        p99_ms = percentile(samples, 0.99)
        remark = f"{p99_ms / percentile(quiet, 0.99):.2f} x baseline; median {percentile(samples, 0.5):.1f} ms"
        rows.append((name, f"{p99_ms:.1f} ms", f"{remark}; {len(samples)} samples; flood {per_s:.0f}/s"))
    show(rows)


if __name__ == "__main__":
    anyio.run(flood, sys.argv[1])
