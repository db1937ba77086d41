"""Store a gang's sharded artifact on a real S3 server and fetch it, against obstore alone.

    sharded 512                           moves 512 MiB instead of 4 GiB; a run needs five times its size on disk
    sharded mode=role                     gives the daemon temporary credentials from a token service
    sharded server=seaweedfs              uses a server that does not enforce checksums instead of Garage
    sharded server=minio mode=unchecked   sets `blobs.unchecked_uploads`

ffd's times run from the submission until the artifact is stored, and until the reader's program starts.
"""

import json
import os
import shutil
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

import anyio
import obstore

import ffd
from bench.daemon import Daemon, scratch
from bench.table import show, verdict

sys.path.append(str(Path(__file__).parents[1] / "tests"))

from support.servers.s3 import garage_server, minio_server, s3_server
from support.servers.token_service import token_service

RANKS_COUNT = 8
ODD_BYTES = 1_234_567  # added to each shard, so that no shard ends where a chunk does
SERVERS = {"garage": garage_server, "minio": minio_server, "seaweedfs": s3_server}
MODES = ("keys", "role", "unchecked")


def write_shards(directory: Path, mebibytes: int) -> int:
    directory.mkdir()
    for rank in range(RANKS_COUNT):
        with (directory / f"shard-{rank}").open("wb") as file:
            for size in [1 << 20] * (mebibytes // RANKS_COUNT) + [ODD_BYTES]:
                file.write(os.urandom(size))
    os.sync()
    return sum(path.stat().st_size for path in directory.iterdir())


def with_obstore(client: Any, shards: Path) -> tuple[float, float]:
    """Upload and download all shards at once, and return both durations."""
    copy = shards.with_name("copy")
    copy.mkdir()

    def fetch(path: Path) -> None:
        with (copy / path.name).open("wb") as file:
            for piece in obstore.get(client, f"baseline/{path.name}").stream():
                file.write(piece)

    with ThreadPoolExecutor(RANKS_COUNT) as pool:
        start_s = time.time()
        list(pool.map(lambda path: obstore.put(client, f"baseline/{path.name}", path), shards.iterdir()))
        stored_s = time.time()
        list(pool.map(fetch, shards.iterdir()))
        fetched_s = time.time()
    shutil.rmtree(copy)
    obstore.delete(client, [f"baseline/{path.name}" for path in shards.iterdir()])
    os.sync()
    return stored_s - start_s, fetched_s - stored_s


def with_ffd(root: Path, shards: Path, settings: dict[str, Any]) -> tuple[float, float, float]:
    """Run a gang that stores the shards, and a task that reads them. Return both durations and the daemon's CPU."""
    for name in ("state", "project"):
        (root / name).mkdir()
    (root / "ffd.toml").write_text(
        "[blobs]\n" + "".join(f"{name} = {json.dumps(value)}\n" for name, value in settings.items())
    )
    server = Daemon(root / "state", "--pretend", f"{RANKS_COUNT}x1:H100", "--config", str(root / "ffd.toml"))

    def run(task: dict[str, Any]) -> Any:
        (root / "project/flow.json").write_text(json.dumps({"code": ".", "tasks": {"t": task}}))
        return ffd.connect(server.address).submit(root / "project/flow.json").wait(check=True)["t"].outputs

    save = {"gang": RANKS_COUNT, "run": f"mkdir out; ln {shards}/shard-$FFD_RANK out"}
    load = {"run": f'echo "at=$(date +%s.%N)" > "$FFD_OUTPUT"; diff -r in {shards}', "outputs": {"at": "float"}}
    try:
        anyio.run(server.start)
        run({"run": "true"})
        cpu_s, start_s = server.cpu_s(), time.time()
        uri = run({**save, "artifacts": {"out": {"path": "out", "store": True}}})["out"]["uri"]
        stored_s = time.time()
        fetched_s = run({**load, "inputs": {"in": uri}})["at"]
        return stored_s - start_s, fetched_s - stored_s, server.cpu_s() - cpu_s
    finally:
        server.stop()


@contextmanager
def configured(root: Path, settings: dict[str, Any], mode: str) -> Iterator[dict[str, Any]]:
    """Yield the `[blobs]` table of a mode. With a role, the daemon gets the server's key from a token service."""
    if mode != "role":
        yield {**settings, "unchecked_uploads": mode == "unchecked"}
        return
    key = settings.pop("access_key_id"), settings.pop("secret_access_key")
    env = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    with token_service(root, lambda: key) as tokens, patch.dict(os.environ, env | tokens.variables("irsa"), clear=True):
        yield settings


def main(*arguments: str) -> None:
    options = {name: value for name, _, value in (argument.rpartition("=") for argument in arguments)}
    mebibytes, server, mode = options.pop("", "4096"), options.pop("server", "garage"), options.pop("mode", "keys")
    if options or server not in SERVERS or mode not in MODES or (mode == "role" and server != "garage"):
        sys.exit(f"usage: sharded [MIB] [server={'|'.join(SERVERS)}] [mode={'|'.join(MODES)}]; role needs garage")
    with scratch() as directory:
        root, shards = Path(directory), Path(directory, "shards")
        if shutil.disk_usage(root).free < 5 * (int(mebibytes) << 20):
            sys.exit(f"{root} has too little free space")
        size = write_shards(shards, int(mebibytes))
        with SERVERS[server](root) as s3, configured(root, s3.settings(), mode) as settings:
            put_s, get_s = with_obstore(s3.client(), shards)
            store_s, fetch_s, cpu_s = with_ffd(root, shards, settings)
            stored = sum(entry["size"] for entry in obstore.list(s3.client(), "blobs").collect())
        is_direct = "uploads go directly" in (root / "state/daemon.err").read_text()
        print("uploads went", "directly to the bucket" if is_direct else "through the daemon")
        report(size, stored, (put_s, get_s), (store_s, fetch_s), cpu_s)  # Deleting the files can take a while.


def report(size: int, stored: int, baseline_s: tuple[float, float], ffd_s: tuple[float, float], cpu_s: float) -> None:
    (put_s, get_s), (store_s, fetch_s) = baseline_s, ffd_s
    rate, times, cost_s = (put_s + get_s) / (store_s + fetch_s), round(stored / size, 3), cpu_s / (size / 1e9)
    show([
        (f"baseline: obstore stores and fetches {size / 1e9:.1f} GB", f"{put_s:.1f} s + {get_s:.1f} s", ""),
        (f"a gang of {RANKS_COUNT} stores it, and a task fetches it", f"{store_s:.1f} s + {fetch_s:.1f} s", ""),
        ("rate, relative to obstore", f"{rate:.2f}", verdict(rate, 0.7)),
        ("bytes in the bucket, relative to the artifact", f"{times:.3f}", verdict(times, 1, less=True)),
        ("daemon CPU time per GB of the artifact", f"{cost_s:.2f} s", verdict(cost_s, 0.2, less=True)),
    ])  # fmt: skip
