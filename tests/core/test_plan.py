"""Test that scheduler proposals can be applied in order and do not depend on the hash seed."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from support import effort
from support.core.core_strategies import INVENTORY, inventories, specs
from support.core.scheduler_strategies import NODES, PROJECTS, gang_specs, policies, quotas, tenants

from ffd.core import events as ev
from ffd.core.handlers.queue_timeouts import recheck_feasibility
from ffd.core.handlers.step_context import StepContext
from ffd.core.invariants import check
from ffd.core.model import Cause, Node
from ffd.core.policy import Policy
from ffd.core.reports import InventoryReported, ReplicaExited
from ffd.core.scheduler.backfill import Reservation, register_preemption
from ffd.core.scheduler.cycle import Cycle, plan
from ffd.core.scheduler.proposal import verify
from ffd.core.spec import Spec
from ffd.core.state.apply import State
from ffd.core.step import step
from ffd.testing.builders import gpus, nodes, spec, submit, task
from ffd.testing.cluster import Behaviour, Cluster

SCENARIO = Path(__file__).parent / "hash_seed_scenario.py"


@settings(max_examples=effort.examples(150), suppress_health_check=list(HealthCheck))
@given(
    first=st.lists(specs(), max_size=2),
    then=st.lists(specs(), min_size=1, max_size=3),
    inventory=inventories(),
    now_ms=st.sampled_from((1, 600)),
)
def test_every_proposal_can_be_applied(
    first: list[Spec], then: list[Spec], inventory: tuple[Node, ...], now_ms: int
) -> None:
    """Every proposal passes `verify`, so the scheduler cannot livelock on a rejected proposal."""
    state = State()
    step(state, [InventoryReported(INVENTORY), *map(submit, first)], 1)  # Occupy some capacity.
    step(state, [InventoryReported(())], 1)
    step(state, [submit(workflow) for workflow in then], 1)  # These workflows stay pending.
    state.apply(ev.NodesChanged(inventory), 1)
    recheck_feasibility(StepContext(state, 1), inventory)  # `step` also does this before each cycle.
    cycle, seen = Cycle(state, now_ms), set()
    while (proposal := cycle.next()) is not None:
        assert proposal.attempt not in seen, "proposed twice"
        seen.add(proposal.attempt)
        assert verify(state, proposal), f"{proposal} cannot be applied"
        if proposal.reservation is not None:
            _preempt(state, proposal.reservation, now_ms)
            continue
        gpus = [(place.node, gpu) for place in proposal.places for gpu in place.gpus]
        assert len(set(gpus)) == len(gpus), f"{proposal} gives one GPU to two replicas"
        state.apply(ev.ItemAdmitted(proposal.attempt, proposal.places), now_ms)
    # S9 and L2 hold only at the end of a step.
    violations = [violation for violation in check(state) if not violation.startswith(("S9", "L2"))]
    assert not violations, "\n".join(violations)
    assert cycle.is_done and not any(
        capacity.slots < 0 for capacity in state.capacity.nodes.values() if _is_unchanged(capacity.node)
    )


@settings(max_examples=effort.examples(60), suppress_health_check=list(HealthCheck))
@given(
    rules=st.lists(quotas() | tenants(), max_size=6),
    first=st.lists(st.tuples(gang_specs(), st.sampled_from(PROJECTS)), max_size=5),
    then=st.lists(st.tuples(gang_specs(), st.sampled_from(PROJECTS)), min_size=1, max_size=5),
    policy=policies(),
)
def test_planning_under_quotas_is_valid_and_has_no_side_effects(
    rules: list[Any], first: list[tuple[Spec, str]], then: list[tuple[Spec, str]], policy: Policy
) -> None:
    """Planning leaves resource accounting unchanged, even with tenants, reservations and preemption."""
    state = State(policy=policy)
    step(state, [InventoryReported(NODES), *rules], 1)
    step(state, [submit(workflow, project=project, priority=300) for workflow, project in first], 1)
    now_ms = 2
    for workflow, project in then:
        command = submit(workflow, project=project, priority=700)
        state.apply(ev.NodesChanged(()), now_ms)
        step(state, [command], now_ms)  # Without nodes, the workflow stays pending.
        state.apply(ev.NodesChanged(NODES), now_ms)
        before = _accounting_snapshot(state)
        cycle, now_ms = Cycle(state, now_ms), now_ms + 1_000
        while (proposal := cycle.next()) is not None:
            assert verify(state, proposal), f"{proposal} cannot be applied"
            assert before == _accounting_snapshot(state), "planning changed the resource accounting"
            if proposal.reservation is not None:
                _preempt(state, proposal.reservation, now_ms)
            else:
                state.apply(ev.ItemAdmitted(proposal.attempt, proposal.places), now_ms)
                state.apply(ev.AttemptLaunching(proposal.attempt), now_ms)
            before = _accounting_snapshot(state)
        assert before == _accounting_snapshot(state), "planning changed the resource accounting"
        _end_first_attempt(state, now_ms)


def _preempt(state: State, reservation: Reservation, now_ms: int) -> None:
    register_preemption(state, reservation)
    for victim in reservation.victims:
        state.apply(ev.AttemptStopping(victim, Cause("preempted"), 0), now_ms)


def _accounting_snapshot(state: State) -> bytes:
    """Serialize the state that planning modifies temporarily, ignoring the order of resource names."""
    free = [(name, repr(capacity.snapshot())) for name, capacity in state.capacity.nodes.items()]
    usage = [
        (path, [sorted(amounts.items()) for amounts in (node.usage, node.reserve, node.allowed_overage, node.lent)])
        for path, node in state.tenancy.nodes.items()
    ]
    return repr((free, usage, state.capacity.version, sorted(state.allocations))).encode()


def _end_first_attempt(state: State, now_ms: int) -> None:
    """End the first active attempt, so that the next cycle sees different free capacity."""
    for attempt, running, _ in list(state.active_attempts())[:1]:
        ranks = range(len(running.places))
        step(state, [ReplicaExited(attempt, rank, exit_code=1) for rank in ranks], now_ms)


def _is_unchanged(node: Node) -> bool:
    """Return whether the node is unchanged, and so cannot have shrunk below its allocations."""
    return node in INVENTORY


@pytest.mark.full
def test_decisions_do_not_depend_on_hash_seed() -> None:
    outputs = [
        subprocess.run(
            [sys.executable, str(SCENARIO)], env={"PYTHONHASHSEED": seed, "PYTHONPATH": ":".join(sys.path)},
            capture_output=True, text=True, check=True, timeout=60,
        ).stdout
        for seed in ("0", "1", "4242")
    ]  # fmt: skip
    assert "events" in outputs[0] and " 0 preempted" not in outputs[0] and outputs[0] == outputs[1] == outputs[2]


def test_unapplied_preemption_plan_creates_no_reservation() -> None:
    """The invariant checker calls `plan` without preempting anything, so the call must not reserve capacity."""
    cluster = Cluster(nodes(1, gpu_count=4), {"a": Behaviour(run_ms=100_000)})
    for _ in range(2):
        cluster.send(submit(spec(task("a", resources=gpus(4)))))
    cluster.run(1_000)
    cluster.state.apply(ev.PriorityChanged(2, 900, ""), cluster.now_ms)
    proposal = plan(cluster.state, cluster.now_ms)
    assert proposal is not None and proposal.victims
    assert not any(reservation.victims for reservation in cluster.state.reservations.values())
