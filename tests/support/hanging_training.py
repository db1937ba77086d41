"""A real PyTorch training that hangs in a chosen way. It does not import ffd, and runs with or without torchrun.

    python hanging_training.py --hang data --rank 2                                 hangs until it is stopped
    python hanging_training.py --hang data --rank 2 --backend nccl --watchdog 15    PyTorch aborts the waiting ranks

Rank 0 prints `step N loss X`, and at the end `weights DIGEST`. With DDP and `checkpoint`, it saves and resumes.
NCCL needs GPUs, or `gpus.nccl_pytorch`. The model has no matrix products, because that stand-in lacks cuBLAS.
"""

import argparse
import atexit
import ctypes
import gc
import hashlib
import importlib
import os
import resource
import signal
import socket
import struct
import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

gc.disable()  # Collections would only slow down PyTorch's imports.

import torch  # noqa: E402
import torch.distributed as dist  # noqa: E402

RANK = int(os.environ["RANK"])
STORE_PORT = int(os.environ["MASTER_PORT"])
WIDTH = 24
SLOW_IMPORTS = {"none": (), "ddp": ("torch._dynamo",), "fsdp": ("torch._dynamo", "torch.distributed.fsdp")}
SO_ATTACH_FILTER = 26
BPF_RETURN = 6


def block() -> None:
    time.sleep(3_600)


def freeze() -> None:
    """Stop all threads, so that this rank writes no dump."""
    os.kill(os.getpid(), signal.SIGSTOP)


def fail_and_block() -> None:
    atexit.register(block)
    raise KeyError("labels")


def cut_link() -> None:
    """Drop all packets that reach this process's connections to its peers. The store stays reachable."""
    drop_all = ctypes.create_string_buffer(struct.pack("HBBI", BPF_RETURN, 0, 0, 0))
    program = struct.pack("HP", 1, ctypes.addressof(drop_all))
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError), socket.socket(fileno=os.dup(int(name))) as connection:
            if connection.family != socket.AF_UNIX and connection.getpeername()[1] != STORE_PORT:
                connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, program)


def inject(fault: str) -> None:
    """Call a function of `nccl_stand_in.c` once the earlier collectives have ended."""
    torch.cuda.synchronize()
    ctypes.CDLL("libcuda.so.1")[f"stand_in_{fault}"]()


def hang_in_fsync() -> None:
    os.fsync = ctypes.CDLL(None).pause


HANGS = {  # the place in a step, and what the chosen rank does there
    "data": ("data", block),
    "forward": ("forward", block),
    "backward": ("backward", block),
    "save": ("save", block),
    "frozen": ("data", freeze),
    "exception": ("data", fail_and_block),
    "link": ("data", cut_link),
    "mismatch": ("metrics", lambda: dist.broadcast(torch.zeros(1).to(device()), src=0)),
    "mount": ("save", hang_in_fsync),
    "killed": ("data", lambda: os.kill(os.getpid(), signal.SIGSEGV)),
    "memory": ("data", lambda: torch.empty(1 << 40, device=device())),
    "kernel": ("metrics", lambda: inject("hang_device")),
    "network": ("metrics", lambda: inject("break_link")),
    "ecc": ("data", lambda: inject("fail_memory")),
}


def device() -> torch.device:
    return torch.device("cuda", torch.cuda.current_device()) if torch.cuda.is_initialized() else torch.device("cpu")


class Scale(torch.nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.weight = torch.nn.Parameter(torch.rand(WIDTH))

    def forward(self, batch: torch.Tensor) -> torch.Tensor:
        return batch * self.weight


class Training:
    def __init__(self, options: argparse.Namespace) -> None:
        self.options = options
        self.step = 0
        if options.backend == "nccl":
            torch.cuda.set_device(int(os.environ.get("LOCAL_RANK", 0)))
        self.device = device()
        directory = os.environ.get("FFD_CHECKPOINT_DIR", "")
        can_save = os.path.isdir(directory) and options.parallel == "ddp"
        self.checkpoint = Path(directory, "state.pt") if can_save else None

        torch.manual_seed(0)
        self.layers = torch.nn.Sequential(*(Scale() for _ in range(3))).to(self.device)
        self.layers[1].register_forward_pre_hook(lambda *_: self.reach("forward"))
        self.layers[1].register_full_backward_pre_hook(lambda *_: self.reach("backward"))
        if self.checkpoint and self.checkpoint.exists():
            self.step, weights = torch.load(self.checkpoint)
            self.layers.load_state_dict(weights)

    def reach(self, place: str) -> None:
        hang_place, action = HANGS[self.options.hang]
        if (self.step, place) != (self.options.at_step, hang_place):
            return
        print(f"rank {RANK} of PyTorch {torch.__version__} has reached the fault's step\n", end="", flush=True)
        if RANK in self.options.rank:
            action()
        elif RANK == 0:
            time.sleep(self.options.delay)

    def parallelize(self) -> torch.nn.Module:
        if self.options.parallel == "none":
            return self.layers
        if self.options.parallel == "ddp":
            # DDP otherwise reorders its buckets after a step, so a resumed run would round differently.
            # Its initial comparison of the ranks' models needs kernels that compute.
            return torch.nn.parallel.DistributedDataParallel(
                self.layers, find_unused_parameters=bool(self.checkpoint), init_sync=False
            )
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
        value = total.item()
        if RANK == 0:
            print(f"step {self.step} loss {value:.6f}", flush=True)
        self.reach("save")
        if self.options.hang == "mount":
            dist.checkpoint.save(self.layers.state_dict(), checkpoint_id=f"{os.environ['FFD_RUN_DIR']}/{self.step}")
        if RANK == 0 and self.checkpoint:
            torch.save((self.step, self.layers.state_dict()), self.checkpoint.with_suffix(".tmp"))
            self.checkpoint.with_suffix(".tmp").replace(self.checkpoint)
        dist.barrier()

    def digest(self) -> str:
        weights = [each.full_tensor() if self.options.parallel == "fsdp" else each for each in self.layers.parameters()]
        return hashlib.sha256(repr([each.tolist() for each in weights]).encode()).hexdigest()


def join_group(backend: str, timeout_s: float) -> None:
    """Create the process group once all ranks are ready, because their start can outlast a short timeout."""
    store, _, size = next(dist.rendezvous("env://"))
    store.set(f"ready-{RANK}", "1")
    store.wait([f"ready-{rank}" for rank in range(size)])
    dist.init_process_group(backend, store=store, rank=RANK, world_size=size, timeout=timedelta(seconds=timeout_s))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parallel", choices=SLOW_IMPORTS, default="ddp")
    parser.add_argument("--backend", choices=["gloo", "nccl"], default="gloo")
    parser.add_argument("--hang", choices=HANGS, default="data")
    parser.add_argument("--rank", type=int, nargs="+", default=[], help="the global ranks that meet the fault")
    parser.add_argument("--delay", type=float, default=0, metavar="SECONDS", help="how late rank 0 is in that step")
    parser.add_argument("--at-step", type=int, default=3)
    parser.add_argument("--steps", type=int, default=6)
    parser.add_argument("--watchdog", type=float, default=600, metavar="SECONDS", help="the timeout of a collective")
    options = parser.parse_args()

    for name in SLOW_IMPORTS[options.parallel]:
        importlib.import_module(name)
    if options.hang == "mount":
        importlib.import_module("torch.distributed.checkpoint")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    training = Training(options)
    join_group(options.backend, options.watchdog)
    model = training.parallelize()
    while training.step < options.steps:
        training.run_step(model)
    digest = training.digest()
    if RANK == 0:
        print(f"weights {digest}", flush=True)
    dist.barrier()
    dist.destroy_process_group()


if __name__ == "__main__":
    main()
