"""Count how often ffd names the rank that a hung gang waits for, and how often it blames a healthy node.

Four ranks of real PyTorch train over Gloo, on a real daemon with simulated nodes. A rank other than 0 hangs in each
combination of:

    parallelism   DDP, or FSDP
    layout        four nodes with one rank each, or two nodes with two ranks each under torchrun
    place         loading data, the forward pass, the backward pass, a save, or a process that is frozen with SIGSTOP
    evidence      the stacks when `timeout.step` ends the hang, or the flight recorder's dumps when the watchdog does

A hang counts as named if the verdict has both the right rank and its node. The baseline is the cause's own `node`, that
of the first replica to exit. In the controls, no node is at fault: a link drops all packets, rank 0 works alone, or a
rank calls another collective. Stacks cannot tell the last from a hang, so its target applies only to dumps.

No NCCL runs. The dumps are PyTorch's own, but a thread in `support.hanging_training` writes them and aborts the rank.
A Gloo rank also blocks in the collective itself, whereas an NCCL rank runs on to its next synchronization.

`hangs only=fsdp,dumps` runs the cases whose labels have all these words.
"""

from __future__ import annotations

import itertools
import json
import sys
from pathlib import Path
from typing import Any, NamedTuple

import anyio

from bench.daemon import daemon
from bench.saved_state import ROOT
from bench.table import show, verdict
from ffd.core.model import Cause

sys.path.insert(0, str(ROOT / "tests"))

from support.pytorch import LOOPBACK, programs

PROGRAM = ROOT / "tests/support/hanging_training.py"
NOTE = "hung-replica"  # a file with the truth, because torchrun may number the nodes in another order
TARGET_PERCENT = 90
RANKS_COUNT = 4
CONCURRENT_COUNT = 4  # A case mostly waits for timeouts.
EVIDENCE = ("stacks", "dumps")
PARALLELISMS = ("ddp", "fsdp")
PLACES = ("data", "forward", "backward", "save", "frozen")
CONTROLS = {"dead-link": ("link", 2), "rank-0-alone": ("save", 0), "mismatch": ("mismatch", 3)}  # the hang and its rank


class Case(NamedTuple):
    evidence: str
    parallelism: str
    ranks_per_node: int
    hang: str
    rank: int
    control: str = ""

    @property
    def label(self) -> str:
        layout = "torchrun" if self.ranks_per_node > 1 else "plain"
        return f"{self.evidence}-{self.parallelism}-{layout}-{self.control or self.hang}"


class Result(NamedTuple):
    case: Case
    is_named: bool
    blames_healthy_node: bool
    is_first_exit_right: bool


def all_cases() -> list[Case]:
    ranks = itertools.cycle(range(1, RANKS_COUNT))
    cases = [Case(*each, next(ranks)) for each in itertools.product(EVIDENCE, PARALLELISMS, (1, 2), PLACES)]
    for evidence, parallelism, name in itertools.product(EVIDENCE, PARALLELISMS, CONTROLS):
        cases.append(Case(evidence, parallelism, 1, *CONTROLS[name], control=name))
    return cases


def task_of(case: Case, home: Path) -> dict[str, Any]:
    command = [str(PROGRAM), "--parallel", case.parallelism, "--hang", case.hang, "--rank", str(case.rank)]
    command += ["--note", str(home / NOTE)]
    timeout = {"run": "5m"}
    if case.evidence == "dumps":
        command += ["--watchdog", "3"]
    else:
        timeout["step"] = "8s"
    return {
        "gang": RANKS_COUNT // case.ranks_per_node,
        "resources": {"gpus": case.ranks_per_node},
        "command": [str(programs() / ("torchrun" if case.ranks_per_node > 1 else "python")), *command],
        "metrics": {"regex": r"step (?P<step>\d+) loss (?P<loss>\S+)"},
        "timeout": timeout,
        "env": {**LOOPBACK, "XDG_CACHE_HOME": str(home), "PYTHONDONTWRITEBYTECODE": ""},
    }


async def run_case(case: Case) -> Result:
    """Run a case on a daemon of its own, so that no node has a history."""
    async with daemon("--pretend", f"{RANKS_COUNT}x{case.ranks_per_node}:H100") as server, server.client() as client:
        await client.submit(json.dumps({"name": "hang", "tasks": {"train": task_of(case, server.state)}}).encode())
        with anyio.CancelScope(shield=True):  # The ranks would outlive their daemon.
            while (await client.get("hang")).state not in ("failed", "succeeded"):
                await anyio.sleep(0.5)
        (item,) = await client.items("hang", "train", history=True)
        attempt = item.attempts[0]
        note = server.state / NOTE
        assert attempt.cause is not None and note.exists(), f"{case.label} did not hang: {attempt}"
        return judge(case, attempt.cause, "" if case.control else attempt.nodes[int(note.read_text())])


def judge(case: Case, cause: Cause, sick_node: str) -> Result:
    """Compare a verdict with the truth, and print it."""
    hang = cause.hang
    print(f"{case.label}, rank {case.rank}: {hang.text if hang else cause.message}", flush=True)
    return Result(
        case,
        is_named=hang is not None and (hang.rank, hang.node) == (case.rank, sick_node),
        blames_healthy_node=hang is not None and hang.node not in ("", sick_node),
        is_first_exit_right=cause.node == sick_node,
    )


async def measure(cases: list[Case]) -> list[Result]:
    results = []
    remaining = iter(cases)

    async def work() -> None:
        for case in remaining:
            results.append(await run_case(case))

    async with anyio.create_task_group() as group:
        for _ in range(CONCURRENT_COUNT):
            group.start_soon(work)
    return results


def report(results: list[Result]) -> None:
    rows = []
    for evidence, control in itertools.product(EVIDENCE, ("", *CONTROLS)):
        group = [each for each in results if (each.case.evidence, each.case.control) == (evidence, control)]
        if not group:
            continue
        if not control:
            named = sum(each.is_named for each in group)
            first_exits = sum(each.is_first_exit_right for each in group)
            remark = f"{verdict(100 * named / len(group), TARGET_PERCENT)}; by the first exit: {first_exits}"
            rows.append((f"{evidence}, hangs: named", f"{named} of {len(group)}", remark))
        blamed = sum(each.blames_healthy_node for each in group)
        remark = "" if (evidence, control) == ("stacks", "mismatch") else verdict(blamed, 0, less=True)
        rows.append((f"{evidence}, {control or 'hangs'}: healthy node blamed", f"{blamed} of {len(group)}", remark))
    show(rows)


def main(only: str = "") -> None:
    words = only.removeprefix("only=").split(",")
    cases = [case for case in all_cases() if all(word in case.label for word in words)]
    if not cases:
        sys.exit(f"no case matches {only}; a label looks like {all_cases()[0].label}")
    report(anyio.run(measure, cases))
