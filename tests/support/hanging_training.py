"""A real PyTorch training that hangs in a chosen way. It does not import ffd, and runs with or without torchrun.

    python hanging_training.py --hang data --rank 2                   hangs until it is stopped
    python hanging_training.py --hang data --rank 2 --watchdog 3      the waiting ranks abort after about 3 seconds

Rank 0 prints `step N loss X`, and at the end `weights DIGEST`. With DDP and `checkpoint`, it saves and resumes.

Gloo fills PyTorch's flight recorder, but writes no dumps. A thread therefore stands in for NCCL's watchdog: when a
collective times out, it asks all ranks for their dumps through the store, and then aborts its process. With
`--backend nccl`, PyTorch's own watchdog does that.
"""

from __future__ import annotations

import argparse
import ctypes
import gc
import hashlib
import json
import os
import resource
import signal
import socket
import struct
import sys
import threading
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import torch
import torch.distributed as dist

RANK = int(os.environ["RANK"])
STORE_PORT = int(os.environ["MASTER_PORT"])
WIDTH = 24
POLL_S = 0.2
DUMP_WAIT_S = 2  # between a timeout and the abort; NCCL's watchdog waits for a minute
SO_ATTACH_FILTER = 26
BPF_RETURN = 6


def block() -> None:
    time.sleep(3_600)


def freeze() -> None:
    """Stop all threads, so that this rank writes no dump."""
    os.kill(os.getpid(), signal.SIGSTOP)


def fail_and_block() -> None:
    try:
        {}["labels"]
    except KeyError:
        sys.excepthook(*sys.exc_info())
        block()


def cut_link() -> None:
    """Drop all packets that reach this process's connections to its peers. The store stays reachable."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    program = struct.pack("HP", 1, ctypes.addressof(drop_all))
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError), socket.socket(fileno=os.dup(int(name))) as connection:
            if connection.family != socket.AF_UNIX and connection.getpeername()[1] != STORE_PORT:
                connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


HANGS = {  # the place in a step, and what the chosen rank does there
    "data": ("data", block),
    "forward": ("forward", block),
    "backward": ("backward", block),
    "save": ("save", block),
    "frozen": ("data", freeze),
    "exception": ("data", fail_and_block),
    "link": ("data", cut_link),
    "mismatch": ("metrics", lambda: dist.broadcast(torch.zeros(1), src=0)),
}


def write_dump() -> None:
    cache = os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache"
    prefix = os.environ.get("TORCH_FR_DUMP_TEMP_FILE") or os.environ.get("TORCH_NCCL_DEBUG_INFO_TEMP_FILE")
    path = Path(f"{prefix or f'{cache}/torch/comm_lib_trace_rank_'}{RANK}")
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(torch._C._distributed_c10d._dump_fr_trace())


def longest_wait_s() -> float:
    entries = json.loads(torch._C._distributed_c10d._dump_fr_trace_json()).get("entries", [])
    return max((time.time() - each["time_created_ns"] / 1e9 for each in entries if not each["retired"]), default=0)


def watchdog(timeout_s: float) -> None:
    store = dist.TCPStore(os.environ["MASTER_ADDR"], STORE_PORT)
    while not store.check(["dump"]):
        if longest_wait_s() > timeout_s:
            store.set("dump", "1")
        time.sleep(POLL_S)
    write_dump()
    time.sleep(DUMP_WAIT_S)
    if longest_wait_s():
        print(f"  what():  [Rank {RANK}] Watchdog caught collective operation timeout", file=sys.stderr, flush=True)
        os.abort()


class Training:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.step = 0
        self.device = torch.device("cpu")
        if options.backend == "nccl":
            self.device = torch.device("cuda", int(os.environ.get("LOCAL_RANK", 0)))
            torch.cuda.set_device(self.device)
        directory = os.environ.get("FFD_CHECKPOINT_DIR", "")
        can_save = os.path.isdir(directory) and options.parallel == "ddp"
        self.checkpoint = Path(directory, "state.pt") if can_save else None

        torch.manual_seed(0)
        self.layers = torch.nn.Sequential(*(torch.nn.Linear(WIDTH, WIDTH) for _ in range(3))).to(self.device)
        self.layers[1].register_forward_pre_hook(lambda *_: self.reach("forward"))
        self.layers[1].register_full_backward_pre_hook(lambda *_: self.reach("backward"))
        if self.checkpoint and self.checkpoint.exists():
            self.step, weights = torch.load(self.checkpoint)
            self.layers.load_state_dict(weights)

    def reach(self, place: str) -> None:
        hang_place, action = HANGS[self.options.hang]
        if (RANK, self.step, place) == (self.options.rank, self.options.at_step, hang_place):
            if self.options.note:
                self.options.note.write_text(os.environ["FFD_RANK"])
            action()

    def parallelize(self) -> torch.nn.Module:
        if self.options.parallel == "ddp":
            # DDP otherwise reorders its buckets after a step, so a resumed run would round differently.
            return torch.nn.parallel.DistributedDataParallel(self.layers, find_unused_parameters=bool(self.checkpoint))
        from torch.distributed.fsdp import fully_shard  # slow import

        mesh = dist.init_device_mesh(self.device.type, (dist.get_world_size(),))
        for module in (*self.layers, self.layers):
            fully_shard(module, mesh=mesh)
        return self.layers

    def run_step(self, model: torch.nn.Module) -> None:
        self.step += 1
        self.reach("data")
        torch.manual_seed(1_000 * self.step + RANK)
        loss = model(torch.randn(8, WIDTH).to(self.device)).square().mean()
        loss.backward()
        with torch.no_grad():
            for weight in model.parameters():
                weight -= 0.1 * weight.grad
        model.zero_grad()

        self.reach("metrics")
        total = loss.detach()
        dist.all_reduce(total)
        if RANK == 0:
            print(f"step {self.step} loss {total.item():.6f}", flush=True)
        self.reach("save")
        if RANK == 0 and self.checkpoint:
            torch.save((self.step, self.layers.state_dict()), self.checkpoint.with_suffix(".tmp"))
            self.checkpoint.with_suffix(".tmp").replace(self.checkpoint)
        dist.barrier()

    def digest(self) -> str:
        weights = [each.full_tensor() if self.options.parallel == "fsdp" else each for each in self.layers.parameters()]
        return hashlib.sha256(repr([each.tolist() for each in weights]).encode()).hexdigest()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parallel", choices=["ddp", "fsdp"], default="ddp")
    parser.add_argument("--backend", choices=["gloo", "nccl"], default="gloo")
    parser.add_argument("--hang", choices=HANGS, default="data")
    parser.add_argument("--rank", type=int, help="the global rank that hangs")
    parser.add_argument("--note", type=Path, help="a file in which that rank notes its replica as it hangs")
    parser.add_argument("--at-step", type=int, default=3)
    parser.add_argument("--steps", type=int, default=6)
    parser.add_argument("--watchdog", type=float, default=0, metavar="SECONDS", help="the timeout of a collective")
    options = parser.parse_args()

    gc.disable()  # Collections would only slow down PyTorch's lazy imports.
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    training = Training(options)
    has_real_watchdog = options.watchdog and options.backend == "nccl"
    dist.init_process_group(options.backend, timeout=timedelta(seconds=options.watchdog if has_real_watchdog else 600))
    model = training.parallelize()
    needs_watchdog = options.watchdog and not has_real_watchdog
    while training.step < options.steps:
        if needs_watchdog and training.step + 1 >= options.at_step:
            needs_watchdog = False
            dist.barrier()  # A slow start is no hang.
            threading.Thread(target=watchdog, args=[options.watchdog], daemon=True).start()
        training.run_step(model)
    digest = training.digest()
    if RANK == 0:
        print(f"weights {digest}", flush=True)
    dist.barrier()
    os._exit(0)  # The watchdog's thread would crash in the interpreter's shutdown.


if __name__ == "__main__":
    main()
