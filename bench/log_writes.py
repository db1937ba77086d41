"""What thinning progress bars costs a program that prints as fast as it can, and what it saves.

A program prints to a pipe, which this process copies to a log with the process supervisor's code. The baseline is the
same code without thinning. The rounds alternate, and the best of each is shown. The CPU time for a write is measured
in one process, which copies each write separately: the most that a write can cost.
"""

import os
import random
import tempfile
import time
from collections.abc import Callable
from unittest import mock

from ffd.plugins.runtime.local import log_pipes
from ffd.portable import progress_bars

WRITES_COUNT = 30_000
ROUNDS_COUNT = 3
DAY_STEPS = 864_000  # at ten redraws a second
BINARY = random.Random(0).randbytes(8192)
LINE = b"{'loss': 0.8645, 'grad_norm': 2.229, 'learning_rate': 3.35e-05, 'step': %d}"


def bar(step: int) -> bytes:
    state = f"Epoch 0: {step % 100}%|█████     | {step}/9999999 [00:07<00:02, 9.81it/s, loss={1 / (step + 1):.3}]"
    return f"\r{state}".encode()


PROGRAMS: dict[str, Callable[[int], bytes]] = {
    "lines": lambda step: LINE % step + b"\n",
    "CRLF lines": lambda step: LINE % step + b"\r\n",
    "8 KiB of lines": lambda step: (LINE % step + b"\n") * 100,
    "8 KiB of binary": lambda step: BINARY,
    "bar": bar,
    "nested bar": lambda step: b"\n" + bar(step) + b"\x1b[A",
}


def wall_s(program: Callable[[int], bytes]) -> float:
    """Return how long a child process takes to print its output."""
    poller = log_pipes.Poller()
    pipes = log_pipes.LogPipes(poller)
    with tempfile.NamedTemporaryFile() as log:
        writer = pipes.open(log.name, {})
        started_s = time.monotonic()
        if not (pid := os.fork()):
            for step in range(WRITES_COUNT):
                os.write(writer, program(step))
            os._exit(0)
        os.close(writer)
        while pipes.is_open(log.name):
            for reader, _ in poller.poll(None):
                pipes.copy(reader)
        os.waitpid(pid, 0)
        return time.monotonic() - started_s


def write_cpu_us(program: Callable[[int], bytes]) -> float:
    pipes = log_pipes.LogPipes(log_pipes.Poller())
    with tempfile.NamedTemporaryFile() as log:
        writer = pipes.open(log.name, {})
        (reader,) = pipes.logs
        started_s = time.process_time()
        for step in range(WRITES_COUNT):
            os.write(writer, program(step))
            pipes.copy(reader)
        cpu_s = time.process_time() - started_s
        os.close(writer)
        pipes.drain(log.name)
    return cpu_s / WRITES_COUNT * 1e6


def two_weeks_of_a_bar() -> str:
    """Feed a day of a bar, with a log line every ten seconds, on a simulated clock. Report 14 times that."""
    thinner = progress_bars.BarThinner()
    printed_bytes = kept_bytes = 0
    for step in range(DAY_STEPS):
        data = bar(step)
        if step % 100 == 0:
            data += b"\r%s\r%s\n" % (b" " * 80, LINE % step)
        printed_bytes += len(data)
        kept_bytes += len(thinner.feed(data, step / 10))
    kept_bytes = 14 * kept_bytes - 13 * progress_bars.EXACT_BYTES
    return f"two weeks of a bar: {14 * printed_bytes / 1e6:.0f} MB printed, {kept_bytes / 1e6:.0f} MB kept"


def main() -> None:
    print(f"{'program':16} {'wall s':>9} {'baseline':>9} {'µs/write':>9} {'baseline':>9}")
    for name, program in PROGRAMS.items():
        best: dict[tuple[object, int], float] = {}
        for measure in (wall_s, write_cpu_us) * ROUNDS_COUNT:
            for exact_bytes in (0, 1 << 62):
                with mock.patch.object(progress_bars, "EXACT_BYTES", exact_bytes):
                    cost = measure(program)
                best[measure, exact_bytes] = min(cost, best.get((measure, exact_bytes), cost))
        print(f"{name:16}", *(f"{cost:9.2f}" for cost in best.values()))
    print(two_weeks_of_a_bar())
