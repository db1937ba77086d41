"""Count, for each PyTorch version, how often ffd finds the cause of a gang's failure or blames a healthy node.

PyTorch's real NCCL backend runs over a stand-in for CUDA and NCCL, on a real daemon with simulated nodes.
`support.hang_cases` has the faults and their right causes. The baseline is the node of the first replica to exit.

    hangs only=2.8,torchrun     runs the cases whose labels match all these regular expressions
    hangs record=yes            also replaces the logs and dumps that CI replays
"""

import re
import sys

import anyio

from bench.daemon import daemon
from bench.saved_state import ROOT
from bench.table import show, verdict

sys.path.insert(0, str(ROOT / "tests"))

from support.gpus.nccl_pytorch import environment
from support.hang_cases import ARRIVAL, CASES, NODES, Case, Outcome, run_case
from support.recorded_hangs import record

CONCURRENT_COUNT = 5  # A case mostly waits for timeouts.


async def measure(cases: list[Case], records: bool) -> list[Outcome]:
    outcomes = []
    remaining = iter(cases)

    async def work() -> None:
        for case in remaining:
            home = server.state / str(case)
            home.mkdir()
            outcome = await run_case(client, case, home)
            outcomes.append(outcome)
            cause = outcome.cause
            hang = cause.hang.text if cause.hang else "no verdict"
            print(f"{'right' if outcome.is_right else 'WRONG'} {case}: {cause.message}; {hang}", flush=True)
            if records and case.fault.kind != "timeout":
                record(outcome, home)

    async with daemon("--pretend", NODES) as server, server.client() as client, anyio.create_task_group() as group:
        for _ in range(CONCURRENT_COUNT):
            group.start_soon(work)
    return outcomes


def report(outcomes: list[Outcome]) -> None:
    """Print the results of one version."""
    releases = [release for each in outcomes for _, release in ARRIVAL.findall(each.logs[0])]
    label = f"PyTorch {releases[0] if releases else outcomes[0].case.version}"
    right = sum(each.is_right for each in outcomes)
    blamed = sum(each.blames_healthy_node for each in outcomes)
    hangs = [each for each in outcomes if each.case.verdict == "awaited"]
    named = sum(each.is_right for each in hangs)
    first_exits = sum(each.cause.node == each.sick_node for each in hangs)
    show(
        [
            (f"{label}: right cause", f"{right} of {len(outcomes)}", verdict(right, len(outcomes))),
            (f"{label}: hung rank named", f"{named} of {len(hangs)}", f"by the first exit: {first_exits}"),
            (f"{label}: healthy node blamed", f"{blamed} of {len(outcomes)}", verdict(blamed, 0, less=True)),
        ]
    )


def main(*arguments: str) -> None:
    patterns = [word for each in arguments if each != "record=yes" for word in each.removeprefix("only=").split(",")]
    cases = [case for case in CASES if all(re.search(pattern, str(case)) for pattern in patterns)]
    if not cases:
        sys.exit(f"no case matches {','.join(patterns)}; a label looks like {CASES[0]}")
    versions = dict.fromkeys(case.version for case in cases)
    for version in versions:
        environment(version)  # Install it before any timeout runs.
    outcomes = anyio.run(measure, cases, "record=yes" in arguments)
    for version in versions:
        report([each for each in outcomes if each.case.version == version])
