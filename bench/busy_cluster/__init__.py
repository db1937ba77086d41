"""Show where the GPU-hours of a busy cluster go and how long its gangs wait, in the real core on a virtual clock.

`workload` describes the model, and `ledger` the accounting. The first two days are a warm-up and are not counted.

    python -m bench busy_cluster seeds=101-110 load=0.95 days=8 nodes=32 long_jobs_save=true patience_ms=0

Any other NAME=VALUE is a setting of `[scheduling]`. `out=DIR` stores each seed's result as JSON, and reuses the results
that are already there. `against=DIR` compares with such results, seed by seed. For a baseline, copy this directory into
a checkout of another release, and run it there with `out`.
"""

import gc
import time
from pathlib import Path

import msgspec

from bench.busy_cluster.ledger import Ledger, Result
from bench.busy_cluster.report import report
from bench.busy_cluster.workload import (
    DAY_MS,
    MINUTE_MS,
    NODE_GPUS,
    SAVE_MS,
    Run,
    Scenario,
    draw_drains,
    draw_losses,
    draw_runs,
    nominal_gpus,
)
from ffd.core.commands import Cancel, SetQuota
from ffd.core.effects import Launch, Stop
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported
from ffd.core.state.apply import State
from ffd.plugins.support.simulated_task import Behaviour
from ffd.simulate.engine import UNBOUNDED, World
from ffd.testing.builders import nodes

WARM_UP_MS = 2 * DAY_MS
SAMPLE_MS = 2 * MINUTE_MS


def make_cluster(policy: Policy) -> World:
    """Return a world whose programs behave as their `Run` says, and save only periodically.

    This is no subclass of `World`, because a compiled class cannot have one.
    """
    started: set[int] = set()

    def behave(launch: Launch, run: Run) -> Behaviour:
        attempt = launch.attempt
        if run.cancel_after_ms and attempt.workflow not in started:
            started.add(attempt.workflow)
            world.feed([(world.now_ms + run.cancel_after_ms, Cancel(workflow=attempt.workflow), None)])
        if run.fails_after_ms:
            return Behaviour(run.fails_after_ms, exit_code=1)
        return Behaviour(run.durations_ms[attempt.task][attempt.item])

    def stop_without_saving(effect: Stop) -> None:
        if effect.attempt in world._running:
            world._running[effect.attempt].keeps_checkpoint = False
        world._stop(effect)

    world = World(State(UNBOUNDED, policy), behave, now_ms=1, checkpoint_every_ms=SAVE_MS)
    world._effect_handlers[Stop] = stop_without_saving
    return world


def simulate(scenario: Scenario, policy: Policy, seed: int) -> Result:
    began_s = time.process_time()
    cluster = make_cluster(policy)
    ledger = Ledger(cluster, scenario, WARM_UP_MS)
    inventory = nodes(scenario.nodes, gpu_type="H100", gpu_count=NODE_GPUS)
    cluster.send(InventoryReported(inventory))
    for team, gpus_count in nominal_gpus(scenario).items():
        cluster.send(SetQuota(tenant=team, changes={"gpus": {"nominal": 1_000 * gpus_count, "borrow_max": None}}))
    cluster.feed(draw_runs(scenario, seed))
    cluster.feed(draw_losses(scenario, seed, inventory))
    cluster.feed(draw_drains(scenario, seed, inventory))
    gc.freeze()  # The collector need not scan the workload again and again.

    for at_ms in range(WARM_UP_MS + SAMPLE_MS, scenario.end_ms + 1, SAMPLE_MS):
        cluster.run(at_ms)
        ledger.sample(SAMPLE_MS)
        cluster.send(*(Cancel(workflow=workflow) for workflow in ledger.overdue_workflows()))

    gc.unfreeze()
    result = ledger.close(seed)
    result.cpu_s = time.process_time() - began_s
    return result


def result_path(directory: str, scenario: Scenario, seed: int) -> Path:
    saving = "save" if scenario.long_jobs_save else "nosave"
    return Path(directory, f"{scenario.nodes}n-{scenario.days:g}d-{scenario.load:g}-{saving}-{seed}.json")


def load_result(directory: str, scenario: Scenario, seed: int) -> Result:
    return msgspec.json.decode(result_path(directory, scenario, seed).read_bytes(), type=Result)


def load_or_simulate(directory: str, scenario: Scenario, policy: Policy, seed: int) -> Result:
    path = result_path(directory, scenario, seed)
    if not path.exists():
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(msgspec.json.encode(simulate(scenario, policy, seed)))
    return load_result(directory, scenario, seed)


def main(*arguments: str) -> None:
    options = dict(argument.split("=", 1) for argument in arguments)
    first, _, last = options.pop("seeds", "101-110").partition("-")
    seeds = range(int(first), int(last or first) + 1)
    out = options.pop("out", "")
    against = options.pop("against", "")
    given = {name: options.pop(name, default) for name, default in Scenario()._asdict().items()}
    scenario = msgspec.convert(list(given.values()), Scenario, strict=False)
    policy = msgspec.convert(options, Policy, strict=False)
    if scenario.end_ms <= WARM_UP_MS:
        raise SystemExit("days must be more than 2, which is the length of the warm-up")

    results = [
        load_or_simulate(out, scenario, policy, seed) if out else simulate(scenario, policy, seed) for seed in seeds
    ]
    print(f"{scenario}, seeds {seeds[0]} to {seeds[-1]}")
    report(results, [load_result(against, scenario, seed) for seed in seeds] if against else [])
