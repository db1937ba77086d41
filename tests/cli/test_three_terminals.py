"""Queue sweeps from three terminals, and close, interrupt and detach them in a seeded order.

Every trial that was not cancelled runs exactly once, with its own terminal's variables and a complete curve.
"""

import csv
import random
import sys
from collections import Counter, defaultdict

import pytest
from support.cli.workstation import workstation
from support.waiting import eventually

pytestmark = [
    pytest.mark.process,
    pytest.mark.safety,
    pytest.mark.slow,
    pytest.mark.skipif(sys.platform != "linux", reason="reads /proc"),
]

NAMES = ("red", "green", "blue")
TRIALS = ("1", "2", "3")
EXIT_CODES = {"close": 129, "detach": 130, "cancel": 9, "watch": 0}
# A trial adds a point to its curve whenever a terminal is about to be disturbed, and a last one afterwards.
TRIAL = """
echo "$1 $2 $TAG ${ONLY_red-}${ONLY_green-}${ONLY_blue-}" >>"$HOME/starts"
for step in 0 1 2 3; do
    until test -e "$HOME/step-$step"; do sleep 0.1; done
    echo "step $step loss $2.$step"
done
"""
REGEX = r"step (?P<step>\d+) loss (?P<loss>\S+)"


def queue_sweep(machine, name):
    (machine.work / f"{name}.sh").write_text(TRIAL)
    options = ("--sweep", f"n={','.join(TRIALS)}", "--regex", REGEX)
    variables = {"TAG": name, f"ONLY_{name}": name}
    terminal = machine.terminal("run", *options, "--", "sh", f"{name}.sh", name, "{n}", **variables)
    terminal.wait_until_following()
    return terminal


def curves_of(machine, name):
    curves = defaultdict(list)
    for row in csv.DictReader(machine.ffd("metrics", f"{name}/main", "-o", "csv").stdout.splitlines()):
        curves[row["ref"]].append(row["value"])
    return sorted(curves.values())


@pytest.mark.full
@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.full) for seed in range(3, 16))])
def test_every_trial_runs_once_with_its_own_variables(home, seed):
    rng = random.Random(seed)
    choices = list(EXIT_CODES)
    owners_action = choices.pop(seed % len(choices))  # The first terminal starts the temporary daemon.
    actions = dict(zip(NAMES, [owners_action, *rng.sample(choices, 2)], strict=True))
    with workstation(home) as machine:
        machine.ffd("daemon", "start")
        machine.ffd("quota", "set", "default", "pods=2")  # Most trials must wait, on a machine of any size.
        machine.ffd("daemon", "stop")
        machine.wait_until_nothing_is_left()
        terminals = {name: queue_sweep(machine, name) for name in NAMES}
        eventually((home / "starts").exists)
        for step, name in enumerate(rng.sample(NAMES, len(NAMES))):
            (home / f"step-{step}").touch()
            action, terminal = actions[name], terminals[name]
            if action == "close":
                terminal.close()
            else:
                terminal.interrupt(action[0])
            if action != "watch" and rng.random() < 0.5:  # Otherwise, the next action can coincide with its exit.
                terminal.wait()
        for name in sorted(NAMES, key=lambda name: actions[name] == "watch"):
            if actions[name] == "watch":
                (home / "step-3").touch()
            assert terminals[name].wait() == EXIT_CODES[actions[name]], terminals[name].shown
        (home / "step-3").touch()
        machine.wait_until_nothing_is_left()

        starts = Counter((home / "starts").read_text().splitlines())
        for name, action in actions.items():
            counts = {starts.pop(f"{name} {trial} {name} {name}", 0) for trial in TRIALS}
            state = machine.json("get", name)["state"]
            if action == "cancel":
                assert state == "cancelled" and counts <= {0, 1}
                continue
            assert (state, counts) == ("succeeded", {1}), starts
            assert curves_of(machine, name) == [[f"{trial}.{step}" for step in range(4)] for trial in TRIALS]
        assert not starts
