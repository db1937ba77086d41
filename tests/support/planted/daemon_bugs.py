"""Bugs to plant in the daemon's commit, recovery and timer code. The simulation detects most of them."""

from support.planted.planting import Bug

SIM = "tests/sim/test_simulation.py::test_invariants_hold_under_fault_injection"

BUGS = [
    Bug(
        "effects are dispatched before the commit is durable",
        "S4",
        "daemon/write_path/controller.py",
        '                await self._deps.failpoints.reach("commit.before")\n',
        "                self._execute_decision(prepared.decision, None)\n"
        '                await self._deps.failpoints.reach("commit.before")\n',
        SIM,
    ),
    Bug(
        "clients get a response before the commit is durable",
        "DID NOT RAISE",
        "daemon/write_path/controller.py",
        '                await self._deps.failpoints.reach("commit.before")\n',
        "                for index, answer in prepared.decision.answers:\n"
        "                    resolve_waiter(prepared.entries[index].waiter, answer)\n"
        '                await self._deps.failpoints.reach("commit.before")\n',
        "tests/daemon/test_daemon_faults.py::test_fenced_commit_has_no_effects_and_the_daemon_reloads",
    ),
    Bug(
        "idempotency keys are lost after a restart",
        "S2",
        "core/state/persistence.py",
        'if name.startswith("key/")',
        'if name.startswith("no-such-key/")',
        SIM,
    ),
    Bug(
        "launch requests are not re-sent after a restart",
        "L6",
        "core/handlers/daemon_restart.py",
        "        context.effect(build_launch_request(context, attempt))\n",
        "        build_launch_request(context, attempt)\n",
        SIM,
    ),
    Bug(
        "backoff timers are not restored after a restart",
        "L6",
        "core/handlers/daemon_restart.py",
        "        _wait_backoffs(context, live)\n",
        "",
        SIM,
    ),
    Bug(
        "a commit to an unavailable store is treated as successful",
        "S4",
        "daemon/write_path/controller.py",
        '            self._deps.log.warning("the store is unavailable; retrying", reason=error.message)\n',
        "            return True\n",
        SIM,
    ),
    Bug(
        "quarantine timers are not restored after a restart",
        "L6",
        "core/handlers/daemon_restart.py",
        "        context.effect(effects.SetTimer(quarantine_timer(node), min(until_at_ms, latest_at_ms)))\n",
        "        pass\n",
        SIM,
    ),
    Bug(
        "clearing one quarantine timer clears the timers of all nodes",
        "test_each_node_has_a_separate_quarantine_timer",
        "core/cluster/node_health.py",
        'return Timer("quarantine", AttemptId(0, node, 0, 0))',
        'return Timer("quarantine", AttemptId(0, node, -1, 0))',
        "tests/daemon/test_daemon_timers.py::test_each_node_has_a_separate_quarantine_timer",
    ),
]
