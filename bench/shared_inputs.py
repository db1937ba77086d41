"""Measure what an input adds to a task when it is copied and when it is read-only, and the CPU time of one SDK call.

The baseline is the same task reading a plain path. Each task reads all of its input. The read-only time includes the
task wrapper, which the baseline does not need. An argument such as 10 divides the sizes by it.
"""

import os
import statistics
import sys
import time
from pathlib import Path
from typing import Any

import anyio

import ffd
from bench.daemon import Daemon, daemon, scratch
from bench.table import show, verdict
from bench.task_cost import Row
from ffd.sdk.blob_store.client import BlobClient
from ffd.sdk.blob_store.transfer import upload, uri_of

MODEL_MIB, FILES_COUNT, FILE_BYTES = 1024, 20_000, 4096
TOGETHER_MIB, TOGETHER_COUNT = 128, 8
ROUNDS_COUNT, CALLS_COUNT = 3, 9
READ = 'find -H "$DATA" -type f -exec cat {} + >/dev/null'
# Each task prints its file's inode and blocks, and keeps the file until all have theirs.
TOGETHER = f"""
stat -Lc '%i %b' "$DATA"; touch "$FFD_RUN_DIR/$$.ready"
until [ "$(ls "$FFD_RUN_DIR"/*.ready | wc -l)" = {TOGETHER_COUNT} ]; do sleep 0.1; done
"""
CALL = "import time, ffd; ffd.params(); print(time.process_time())"
WITH_GRPC = "from ffd.sdk.task_api import link; link.kind_of_wire = lambda _, choose=link.kind_of_wire: choose(); "


def write_model(path: Path, size_mib: int) -> Path:
    with path.open("wb") as file:
        for _ in range(size_mib):
            file.write(os.urandom(1 << 20))
    return path


def write_data_set(path: Path, files_count: int) -> Path:
    for index in range(files_count):
        directory = path / str(index % 100)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / str(index)).write_bytes(os.urandom(FILE_BYTES))
    return path


def variants(server: Daemon, path: Path) -> dict[str, dict[str, Any]]:
    """Upload `path`, and return the task fields for each way to read it."""
    uri = uri_of("default", upload(BlobClient(server.address, "", "default"), path).digest)
    return {
        "plain path": {"env": {"DATA": str(path)}},
        "copied": {"env": {"DATA": "data"}, "inputs": {"data": uri}},
        "read-only": {"env": {"DATA": "data"}, "inputs": {"data": {"uri": uri, "read_only": True}}},
    }


def run_task(server: Daemon, **fields: Any) -> Any:
    return ffd.connect(server.address).submit({"tasks": {"t": fields}}).wait(900, check=True)["t"]


def reading_s(server: Daemon, fields: dict[str, Any]) -> float:
    start_s = time.perf_counter()
    run_task(server, run=READ, **fields)
    return time.perf_counter() - start_s


def added_time(server: Daemon, label: str, path: Path) -> list[Row]:
    ways = variants(server, path)
    first_s = reading_s(server, ways["read-only"])
    rounds = [[reading_s(server, fields) for fields in ways.values()] for _ in range(ROUNDS_COUNT)]
    plain_s, copied_s, shared_s = map(statistics.median, zip(*rounds, strict=True))
    ratio = (shared_s - plain_s) / (copied_s - plain_s)
    return [
        (f"{label}: plain path", f"{plain_s:.2f} s", ""),
        ("  copied", f"{copied_s - plain_s:+.2f} s", ""),
        ("  read-only", f"{shared_s - plain_s:+.2f} s", f"{first_s - plain_s:+.2f} s for the first task"),
        ("  read-only / copied", f"{ratio:.2f}", verdict(ratio, 0.1, less=True)),
    ]


def bytes_read(server: Daemon) -> int:
    """Return the bytes that the daemon has read from files, which include the blobs that it has served."""
    assert server.process is not None
    return int(Path(f"/proc/{server.process.pid}/io").read_text().split()[1])


def together(server: Daemon, path: Path) -> list[Row]:
    rows = []
    status = path.stat()
    for name, fields in variants(server, path).items():
        before = bytes_read(server)
        task = run_task(server, run=TOGETHER, foreach=list(range(TOGETHER_COUNT)), **fields)
        fetched = (bytes_read(server) - before) / status.st_size
        blocks = dict(task[index].logs().split() for index in range(TOGETHER_COUNT))
        blocks.pop(str(status.st_ino), None)
        on_disk = 512 * sum(map(int, blocks.values())) / status.st_size
        rows.append(
            (f"{TOGETHER_COUNT} tasks at once: {name}", f"{fetched:.1f} copies fetched", f"{on_disk:.1f} on disk")
        )
    return rows


def sdk_call(server: Daemon) -> list[Row]:
    def cpu_ms(program: str) -> float:
        return 1000 * float(run_task(server, command=[sys.executable, "-c", program]).logs())

    rounds = [(cpu_ms(WITH_GRPC + CALL), cpu_ms(CALL)) for _ in range(CALLS_COUNT)]
    grpc_ms, http_ms = map(statistics.median, zip(*rounds, strict=True))
    return [
        ("CPU time with one SDK call: gRPC", f"{grpc_ms:.0f} ms", ""),
        ("  HTTP, the default on a Unix socket", f"{http_ms:.0f} ms", ""),
        ("  HTTP / gRPC", f"{http_ms / grpc_ms:.2f}", verdict(http_ms / grpc_ms, 0.5, less=True)),
    ]


async def measure(directory: Path, divisor: int) -> None:
    config = directory / "ffd.toml"
    config.write_text(f"[local]\nslot_count = {TOGETHER_COUNT}\n")
    model_mib, files_count = MODEL_MIB // divisor, FILES_COUNT // divisor
    async with daemon("--config", str(config), inside=str(directory)) as server:
        show(sdk_call(server))
        show(added_time(server, f"a model of {model_mib:,} MiB", write_model(directory / "model", model_mib)))
        show(together(server, write_model(directory / "together", max(1, TOGETHER_MIB // divisor))))
        show(added_time(server, f"{files_count:,} files", write_data_set(directory / "files", files_count)))


def main(divisor: str = "1") -> None:
    with scratch() as directory:
        anyio.run(measure, Path(directory), int(divisor))
