"""Silent links between the daemon and its workers lose and double nothing. Slurm and the file system keep working."""

from contextlib import contextmanager
from functools import partial

import pytest
from support.e2e.network_scenario import Fault, HealthyRun, Site
from support.servers.firewall import Host, cut, forget_connections, one_way_cut, power_cut, require_nftables
from support.servers.slurm import ADDRESSES, LOGIN, NODES, UID, kill
from support.slurm.slurm_faults import NO_RETRY, PROLOGUE, SMALL, WAIT, check_marks, closed_gate, waiting_replicas
from support.slurm.slurm_user import slurm_user, until

pytestmark = [pytest.mark.full, pytest.mark.safety]

PORT = 7500
SETTINGS = f'[slurm]\nlisten = "{ADDRESSES[LOGIN]}:{PORT}"\n'
CONF = ["SlurmdTimeout=600"]
LONG_S = 100  # much longer than the default of `slurm.lost_after_ms`


def host_of(user, name):
    """Return a compute node, or the daemon's port on the login node."""
    enter = "nsenter", "--net", f"--target={user.cluster.init_pid(name)}"
    return Host(ADDRESSES[name], enter, PORT if name == LOGIN else 0)


@contextmanager
def login_node_off(user, run):
    """Kill the daemon and its clients unnoticed, and lose its journal of replicas, which it does not sync."""
    with power_cut(host_of(user, LOGIN), *(host_of(user, node) for node in NODES)):
        for process in user.cluster.processes():
            if (process.host, process.uid) == (LOGIN, UID):
                kill(process.pid)
        [journal] = user.home.glob("state/slurm/*/replicas")
        journal.write_bytes(b"")
        yield
    user.start_daemon()
    run.start_clients()


def test_silent_links_and_a_power_cut_lose_no_work():
    require_nftables()
    with slurm_user(f'{SETTINGS}idle_ms = "10m"\n', CONF) as user:
        user.start_daemon()
        command = partial(user.cluster.command, "ffd", env=user.env)
        run = HealthyRun(Site(user.ffd, command, user.home, str(user.home), {}))
        daemon, nodes = host_of(user, LOGIN), [host_of(user, node) for node in NODES]

        def busy_node():
            return host_of(user, next(each.host for each in user.cluster.processes() if "python3" in each.command))

        @contextmanager
        def long_outage():
            with cut(daemon, *nodes):
                yield
                assert "are alive but cannot reach the daemon" in user.ffd(
                    "daemon", "status", "-o", "json", check=False
                )

        faults = [
            Fault("the workers' connections die", lambda: forget_connections(daemon, *nodes)),
            Fault("the daemon loses power", lambda: login_node_off(user, run), stops_daemon=True),
            Fault("the daemon does not hear a node", lambda: one_way_cut(busy_node(), daemon)),
            Fault("a node does not hear the daemon", lambda: one_way_cut(daemon, busy_node())),
            Fault("the daemon is cut off for longer than a lease", long_outage, LONG_S),
            Fault("the daemon is cut off while the tasks end", lambda: cut(daemon, *nodes)),
        ]
        run.check(faults)


def test_a_node_that_stays_cut_off_is_replaced_and_a_cancellation_needs_no_link():
    require_nftables()
    with slurm_user(f'{SETTINGS}lost_after_ms = "20s"\n', CONF) as user, closed_gate(user):
        user.start_daemon()
        script = f'{PROLOGUE}(until [ -e "$HOME/cut" ]; do sleep 1; done; echo last words) &\n{WAIT}'
        task = {"run": script, "foreach": [0, 1], "resources": SMALL | {"gpus": 8}, "retry": NO_RETRY}
        user.submit({"name": "pair", "tasks": {"t": task}})
        until(lambda: len(waiting_replicas(user)) == 2, "both items")
        lost, spared = sorted(waiting_replicas(user))
        daemon = host_of(user, LOGIN)
        with cut(daemon, host_of(user, lost.host)):
            (user.home / "cut").touch()
            until(lambda: lost not in waiting_replicas(user), "the end of the replica")
        until(lambda: len(waiting_replicas(user)) == 2, "the next attempt")
        assert spared in waiting_replicas(user)
        assert user.causes("pair") == {("t", 0): ["node-lost"]}
        assert user.ffd("logs", "pair/t[0]", "--attempt", "1").count("last words") == 1
        with cut(daemon, *(host_of(user, node) for node in NODES)):
            user.ffd("cancel", "pair")
            assert user.wait("pair") == "cancelled"
            assert not waiting_replicas(user)
        assert check_marks(user).keys() == {"t.0.1.0", "t.0.2.0", "t.1.1.0"}
