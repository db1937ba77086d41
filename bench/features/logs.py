"""The cases of `features` that write or read logs. `log_reads` measures the reads, and they get bare baselines here."""

import os
import sys
from functools import partial
from pathlib import Path

import anyio

from bench import log_reads
from bench.daemon import document
from bench.features.harness import VIRTUAL, Case, Harness, Result, shell_s
from ffd.client.client import Client

SECRETS_COUNT = 10
MB = 1_000_000


def _write_logs(count: int) -> None:
    for number in range(count):
        Path(f"{number}.log").write_text("hello\n")


def one_log(harness: Harness, count: int) -> list[Result]:
    _, result = anyio.run(log_reads.one_item, harness.server, count)
    _write_logs(1)
    return [Result(f"one log among {count:,} items, daemon", result.cpu_s, "cat", shell_s("cat 0.log"), is_lookup=True)]


def log_search(harness: Harness, count: int) -> list[Result]:
    (result,) = anyio.run(partial(log_reads.many_logs, is_fanout=True), harness.server, count, 1)
    _write_logs(count)
    return [Result(f"`logs --grep` of {count:,} items, daemon", result.cpu_s, "grep -r", shell_s("grep -r NaN . || :"))]


def long_log(harness: Harness, size_mb: int) -> list[Result]:
    follow, tail = anyio.run(log_reads.long_log, harness.server, size_mb * MB)
    count = size_mb * MB // log_reads.LINE_BYTES
    shell_s(f"seq -f %0100g {count} > long.log", 1)
    loop_s = shell_s(f"{sys.executable} -c 'sum(1 for _ in open(\"long.log\"))'")
    return [
        Result(f"SDK: `follow()` of {size_mb:,} MB", follow.cpu_s, "Python loop", loop_s),
        Result(f"`logs --tail {count // 2}`", tail.cpu_s, "tail", shell_s(f"tail -n {count // 2} long.log")),
    ]


def progress_bar(harness: Harness, size_mb: int) -> list[Result]:
    (tail,) = anyio.run(log_reads.progress_bar, harness.server, size_mb * MB)
    log = max(harness.server.state.glob("runs/**/*.log"), key=lambda path: path.stat().st_size)
    assert log.stat().st_size > 0.95 * size_mb * MB, "the bar was thinned"
    return [Result(f"`logs --tail 20` of a {size_mb:,} MB bar", tail.cpu_s, "tail", shell_s(f"tail -n 20 {log}"))]


def log_bytes(harness: Harness, size_mb: int) -> list[Result]:
    printed, searched = anyio.run(log_reads.throughput, harness.server, size_mb * MB)
    return [
        Result(f"`logs` of {size_mb:,} MB", printed.cpu_s, "cat", printed.baseline_s),
        Result(f"`logs --grep` of {size_mb:,} MB", searched.cpu_s, "grep", searched.baseline_s),
    ]


def masking(harness: Harness, size_mb: int) -> list[Result]:
    """Write a log without and with secrets, none of which the task prints."""
    secrets = {f"KEY_{number}": f"keys/key-{number}" for number in range(SECRETS_COUNT)}

    async def set_secrets(client: Client) -> None:
        for name in secrets.values():
            await client.set_secret(name, os.urandom(20).hex())

    def write_s(**fields: object) -> float:
        source = document("training", {"t": {"command": ["cat", os.path.abspath("printed")], **fields}})
        return harness.cost_s(lambda: (harness.submit([source]), harness.finish()))

    harness.call(set_secrets)
    Path("print.py").write_text(log_reads.TRAINING)
    shell_s(f"{sys.executable} print.py {size_mb * MB} > printed", 1)
    pipe_s = shell_s("cat printed | cat > log")
    return [
        Result(f"write a log of {size_mb:,} MB", write_s(), "pipe to a file", pipe_s),
        Result(f"mask {SECRETS_COUNT} secrets in {size_mb:,} MB", write_s(secrets=secrets), "pipe to a file", pipe_s),
    ]


CASES = (
    Case(one_log, 20_000, VIRTUAL),
    Case(log_search, 4_000, VIRTUAL),
    Case(long_log, 50),
    Case(progress_bar, 37),
    Case(log_bytes, 300),
    Case(masking, 100),
)
