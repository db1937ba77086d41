"""Disturb tasks on a real Slurm, and check how each attempt ends.

The long tasks block on a lock, the gate, so they run until the test opens it on a machine of any speed. Before each
fault, the process tree shows which replicas it must hit. Their attempts must end with the fault's cause, and all other
replicas must keep their processes.
"""

import fcntl
import os
import random
import signal
import subprocess
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple

from support.servers.slurm import LOGIN, kill
from support.slurm.slurm_user import slurm_user, until

# Each replica holds a lock while any of its processes lives, and tests the locks of its item's other attempts.
PROLOGUE = """
item="$HOME/marks/$FFD_TASK.$FFD_ITEM"
exec 9>> "$item.$FFD_ATTEMPT.$FFD_RANK"
flock 9
echo started >&9
for other in "$item".*; do
  case "$other" in "$item.$FFD_ATTEMPT".*) continue;; esac
  flock --shared --nonblock "$other" true || echo "$other" >> "$HOME/overlaps"
done
"""
WAIT = 'flock --shared "$HOME/gate" true "$FFD_TASK" "$FFD_ITEM" "$FFD_ATTEMPT" "$FFD_RANK"\necho finished >&9'
NO_RETRY = {"max": 0, "backoff": "100ms", "max_backoff": "100ms"}
SMALL = {"cpus": 1, "memory": "100Mi"}
# The trainer takes a while to save, and needs the server for that.
SERVER = {"run": 'trap "echo stopped >> $HOME/order; exit" TERM; sleep 600 & wait', "service": True}
TRAINER = {"run": f'trap "sleep 2; echo saved >> $HOME/order; exit" TERM\n{WAIT.splitlines()[0]} & wait $!'}
NEAR_EARLY = {"level": "same-node", "with": ["early"]}
CAUSES = {
    "kill_daemon": None,
    "restart_controller": None,
    "kill_worker": "node-lost",
    "kill_guard": "node-lost",
    "kill_daemon_and_worker": "node-lost",
    "disconnect": "node-lost",
    "cancel": "preempted",
    "preempt": "preempted",
}
LONG_ITEMS = {("gang", 0): 2, ("single", 0): 1, ("single", 1): 1, ("single", 2): 1}  # the number of replicas
SHORT_ITEMS_COUNT = 40


class Replica(NamedTuple):
    item: tuple[str, int]
    attempt: int
    rank: int
    pid: int
    host: str
    job: str  # the job's token
    worker_pid: int
    guard_pid: int


def settings(partition):
    pool = f'[[slurm.pools]]\nname = "{partition}"\nsbatch = ["--partition={partition}"]\n'
    return f'[slurm]\nidle_ms = "10s"\npoll_ms = "2s"\nlost_after_ms = "15s"\n{pool}'


@contextmanager
def closed_gate(user):
    user.cluster.run("mkdir", "marks")
    user.cluster.run("touch", "gate", "overlaps")
    with (user.home / "gate").open() as gate:
        fcntl.flock(gate, fcntl.LOCK_EX)
        yield


def waiting_replicas(user):
    """Return the replicas that wait at the gate."""
    processes, replicas = {each.pid: each for each in user.cluster.processes()}, set()
    for process in processes.values():
        if process.command[:4] != ("flock", "--shared", str(user.home / "gate"), "true"):
            continue
        guards, ancestor = [], process  # the worker is a fork of the guard
        while ancestor := processes.get(ancestor.parent_pid):
            guards += [ancestor] * (is_guard(ancestor) and ancestor.host == process.host)
        if len(guards) == 2:
            task, item, attempt, rank = process.command[4], *map(int, process.command[5:])
            job, pids = os.path.basename(guards[0].command[-2]), [each.pid for each in guards]
            replicas.add(Replica((task, item), attempt, rank, process.pid, process.host, job, *pids))
    return replicas


def is_guard(process):
    return "ffd.plugins.runtime.slurm.guard" in " ".join(process.command) and "srun" not in process.command[0]


def check_marks(user):
    """Check that no replica was started twice, and that no attempt ran beside another of its item."""
    assert (user.home / "overlaps").read_text() == ""
    marks = {path.name: path.read_text().split() for path in (user.home / "marks").iterdir()}
    assert marks and all(lines.count("started") <= 1 for lines in marks.values()), marks
    return marks


def restart_controller(user):
    """Kill slurmctld once it has saved the running jobs. It would otherwise forget the newest ones."""
    name, state = f"marker-{os.urandom(4).hex()}", user.cluster.directory / "state"
    user.cluster.run("sbatch", "--hold", f"--job-name={name}", "--wrap=true")
    until(lambda: (state / "job_state").exists() and name.encode() in (state / "job_state").read_bytes(), "the state")
    log = user.home / "daemon.log"
    earlier_count = log.read_text().count("Unable to contact")
    user.cluster.kill_service(LOGIN)
    until(lambda: log.read_text().count("Unable to contact") > earlier_count, "the daemon to notice the outage")
    user.cluster.start_service(LOGIN)
    until(lambda: user.cluster.run("scancel", f"--name={name}", check=False).returncode == 0, "slurmctld")


def inject(user, fault, target, replicas):
    """Inject a fault at the replica `target`, and return a function that tells whether it hits a replica."""
    cluster = user.cluster
    match fault:
        case "kill_daemon":
            user.kill_daemon()
            user.start_daemon()
        case "restart_controller":
            restart_controller(user)
        case "kill_worker" | "kill_guard":
            kill(target.worker_pid if fault == "kill_worker" else target.guard_pid)
            return lambda each: each.worker_pid == target.worker_pid
        case "kill_daemon_and_worker":
            user.kill_daemon()
            kill(target.worker_pid)
            user.start_daemon()
            return lambda each: each.worker_pid == target.worker_pid
        case "disconnect":
            cut_off = {each for each in replicas if each.host == target.host}
            cluster.set_connected(target.host, False)
            until(lambda: cut_off.isdisjoint(waiting_replicas(user)), "the end of the disconnected replicas")
            cluster.set_connected(target.host, True)
            return lambda each: each in cut_off
        case "cancel":
            cluster.run("scancel", user.jobs()[target.job])
            return lambda each: each.job == target.job
        case "preempt":
            jobs = user.jobs(f"--nodelist={target.host}", "--states=RUNNING")
            cluster.run("sbatch", "--partition=high", "--exclusive", f"--nodelist={target.host}", "--wrap=true")
            return lambda each: each.job in jobs
    return lambda each: False


def all_running(user, is_hit=lambda each: False, ended=()):
    """Wait until each long item has all of its replicas, in an attempt that is neither in `ended` nor about to end."""

    def complete():
        replicas = {r for r in waiting_replicas(user) if not is_hit(r) and (r.item, r.attempt) not in ended}
        is_complete = all(sum(r.item == item for r in replicas) == count for item, count in LONG_ITEMS.items())
        return replicas if is_complete else None

    return until(complete, "all replicas")


def check_faults(seed):
    rng = random.Random(seed)
    tasks = {
        "gang": {"run": PROLOGUE + WAIT, "gang": 2, "resources": SMALL | {"gpus": 5}},
        "single": {"run": PROLOGUE + WAIT, "foreach": [0, 1, 2], "resources": SMALL | {"gpus": 2}},
        # These start and end during the faults.
        "short": {"run": f"{PROLOGUE}sleep 2", "foreach": [*range(SHORT_ITEMS_COUNT)], "max_parallel": 1},
    }
    # If Slurm gave up on the disconnected node, it could also end its jobs on other nodes.
    with slurm_user(settings("low"), ["SlurmdTimeout=600"]) as user:
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "faults", "defaults": {"retry": NO_RETRY, "resources": SMALL}, "tasks": tasks})
            replicas, causes = all_running(user), user.causes("faults")
            for fault in rng.sample(list(CAUSES), len(CAUSES)):
                target = rng.choice(sorted(replicas))
                print(f"seed {seed}: {fault} at {target}")
                is_hit = inject(user, fault, target, replicas)
                ended = {(each.item, each.attempt) for each in replicas if is_hit(each)}
                spared = {each for each in replicas if (each.item, each.attempt) not in ended}
                replicas, earlier, causes = all_running(user, is_hit, ended), causes, user.causes("faults")
                assert spared <= replicas, (fault, causes)
                for item in LONG_ITEMS:  # a retry can start on another worker that the same fault is about to end
                    expected = {CAUSES[fault]} if item in dict(ended) else set()
                    assert set(causes[item][len(earlier[item]) :]) == expected, (fault, item, causes)
        assert user.wait("faults") == "succeeded"
        final, marks = user.causes("faults"), check_marks(user)
        assert {item: final[item] for item in LONG_ITEMS} == {item: [*causes[item], ""] for item in LONG_ITEMS}
        for index in range(SHORT_ITEMS_COUNT):
            *failures, last = final["short", index]
            assert last == "" and set(failures) <= {"node-lost", "preempted"}, final
        finished = {name for name, lines in marks.items() if "finished" in lines}
        assert finished == {f"{r.item[0]}.{r.item[1]}.{r.attempt}.{r.rank}" for r in replicas}
        user.wait_until_nothing_is_left()


def check_expiry():
    """Let allocations expire while the daemon is dead, so that the workers alone must find the causes."""
    tasks = {
        "resumable": {"run": PROLOGUE + WAIT, "checkpoint": {"grace": "2s"}},
        "endless": {"run": f"{PROLOGUE}sleep 600", "allow_failure": True},
        "roles": {"roles": {"server": SERVER, "trainer": TRAINER}, "checkpoint": {"grace": "10s"}},
        "early": {"run": "sleep 18"},
        # With this topology, it accepts a used allocation, and so gets less than the 40 usable seconds.
        "late": {"run": PROLOGUE + WAIT, "needs": ["early"], "gang": {"topology": NEAR_EARLY}},
    }
    with slurm_user(settings("short")) as user:
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "expiry", "defaults": {"retry": NO_RETRY, "resources": SMALL}, "tasks": tasks})
            until(lambda: len(waiting_replicas(user)) == 3, "the tasks")
            user.kill_daemon()
            user.wait_until_nothing_is_left()
        user.start_daemon()
        assert user.wait("expiry") == "succeeded"
        causes = user.causes("expiry")
        assert causes["resumable", 0] == ["preempted", ""]
        assert causes["roles", 0] == ["preempted", ""]
        assert (user.home / "order").read_text().split()[:2] == ["saved", "stopped"]
        assert causes["late", 0] == ["evicted", ""]
        *evictions, last = causes["endless", 0]  # an attempt that starts late does not get a whole allocation
        assert last == "timeout" and set(evictions) <= {"evicted"}, causes
        check_marks(user)
        user.wait_until_nothing_is_left()


def check_dead_daemon():
    """Check that a worker without a daemon finishes its task, ends its allocation, and leaves the result."""
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        with closed_gate(user):
            task = {"run": f"{PROLOGUE}{WAIT}\necho last words", "resources": SMALL}
            user.submit({"name": "orphan", "tasks": {"t": task}})
            until(lambda: waiting_replicas(user), "the task")
            user.kill_daemon()
        user.wait_until_nothing_is_left()
        assert "as the last daemon saw them" in user.cluster.run("ffd", "logs", "orphan", env=user.env).stderr
        user.start_daemon()
        assert user.wait("orphan") == "succeeded"
        assert user.causes("orphan") == {("t", 0): [""]}
        assert "last words" in user.ffd("logs", "orphan")
        assert check_marks(user) == {"t.0.1.0": ["started", "finished"]}


def check_cgroup_signals():
    """Check that a task gets SIGTERM if Slurm signals only the process that srun started, as proctrack/cgroup does."""
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        with closed_gate(user):
            task = {"run": f"{PROLOGUE}trap 'echo saved >&9; exit 0' TERM\n{WAIT}", "retry": NO_RETRY}
            user.submit({"name": "notice", "defaults": {"resources": SMALL}, "tasks": {"t": task}})
            [first] = until(lambda: waiting_replicas(user), "the task")
            os.kill(first.guard_pid, signal.SIGTERM)
            until(lambda: waiting_replicas(user) - {first}, "the next attempt")
        assert user.wait("notice") == "succeeded"
        assert user.causes("notice") == {("t", 0): ["preempted", ""]}
        assert check_marks(user) == {"t.0.1.0": ["started", "saved"], "t.0.2.0": ["started", "finished"]}


def check_slow_signals():
    """Check that tasks are preempted, whatever their exit code, if slurmstepd stalls after each signal."""
    tasks = {
        "killed": {"run": PROLOGUE + WAIT},
        "polite": {"run": f"{PROLOGUE}trap 'echo saved >&9; exit 0' TERM\n{WAIT.splitlines()[0]} || :"},
    }
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        with closed_gate(user):
            user.submit({"name": "slow", "defaults": {"retry": NO_RETRY, "resources": SMALL}, "tasks": tasks})
            until(lambda: len(waiting_replicas(user)) == len(tasks), "the tasks")
            guard_pids = {replica.guard_pid for replica in waiting_replicas(user)}
            stepd_pids = {each.parent_pid for each in user.cluster.processes() if each.pid in guard_pids}
            with stalled_after_each_signal(stepd_pids):
                user.cluster.run("scancel", "--signal=TERM", *user.jobs().values())  # without a SIGCONT before it
                until(lambda: len(user.causes("slow")) == len(tasks), "the end of the attempts")
        assert user.wait("slow") == "succeeded"
        assert user.causes("slow") == {(name, 0): ["preempted", ""] for name in tasks}


@contextmanager
def stalled_after_each_signal(pids):
    """Delay these processes by two seconds after each `kill`, as a busy node can."""
    command = ["strace", "-f", "-o", os.devnull, "-e", "trace=kill", "-e", "inject=kill:delay_exit=2s"]
    with subprocess.Popen([*command, *(f"--attach={pid}" for pid in pids)], stderr=subprocess.PIPE) as tracer:
        try:
            assert all(b"attached" in tracer.stderr.readline() for _ in pids)
            yield
        finally:
            tracer.terminate()


def check_suspension():
    """Check that a task outlives a user's signal and a short suspension, and is requeued after a long one."""
    with slurm_user(settings("main")) as user:
        user.start_daemon()
        with closed_gate(user):
            task = {"run": f"trap '' USR1\n{PROLOGUE}{WAIT}", "retry": NO_RETRY, "resources": SMALL}
            user.submit({"name": "frozen", "tasks": {"t": task}})
            [first] = until(lambda: waiting_replicas(user), "the task")
            job = user.jobs()[first.job]
            user.cluster.run("scancel", "--signal=USR1", job)
            user.cluster.run("scontrol", "suspend", job, as_root=True)
            until(lambda: is_stopped(first.pid), "the suspension")
            user.cluster.run("scontrol", "resume", job, as_root=True)
            until(lambda: not is_stopped(first.pid), "the resumption")
            assert user.ffd("exec", "frozen/t", "--", "echo", "awake") == "awake\n"
            assert waiting_replicas(user) == {first}
            user.cluster.run("scontrol", "suspend", job, as_root=True)
            until(lambda: waiting_replicas(user) - {first}, "the next attempt")
        assert user.wait("frozen") == "succeeded"
        assert "Slurm suspended the job" in user.events("frozen", "attempt.ended")[0]["data"]["cause"]["message"]
        assert user.causes("frozen") == {("t", 0): ["preempted", ""]}
        assert check_marks(user) == {"t.0.1.0": ["started"], "t.0.2.0": ["started", "finished"]}
        user.wait_until_nothing_is_left()


def is_stopped(pid):
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def check_site_rules():
    """Check that jobs fit a limit on memory per CPU, and that a drained node finishes its task but gets no other."""
    with slurm_user(settings("main"), ["MaxMemPerCPU=1000"]) as user:
        user.start_daemon()
        with closed_gate(user):
            task = {"run": f'{PROLOGUE}{WAIT}\nhostname >> "$HOME/hosts"', "resources": {"gpus": 8}}
            user.submit({"name": "rules", "tasks": {"first": task, "second": task | {"needs": ["first"]}}})
            [first] = until(lambda: waiting_replicas(user), "the task")
            for state in ("drain", "resume", "drain"):
                update = f"nodename={first.host}", f"state={state}", "reason=test"
                user.cluster.run("scontrol", "update", *update, as_root=True)
                until(partial(shows_drain, user, state == "drain"), "ffd to notice")
        assert user.wait("rules") == "succeeded"
        assert user.causes("rules") == {("first", 0): [""], ("second", 0): [""]}
        hosts = (user.home / "hosts").read_text().split()
        assert hosts[0] == first.host != hosts[1]
        assert "submitted a Slurm job" in (user.home / "daemon.log").read_text()
        user.wait_until_nothing_is_left()


def shows_drain(user, is_expected):
    return ("draining its host" in user.ffd("nodes", "-o", "json")) == is_expected


def check_failing_workers():
    """Check that the pool pauses after three jobs whose workers cannot start, and works again after a restart."""
    with slurm_user(settings("main")) as user:
        temporary = [path for path in (user.cluster.directory / "tmp").iterdir() if path.name != LOGIN]
        for path in temporary:  # each node's /tmp, in which a worker needs a directory
            path.chmod(0o755)
        user.start_daemon()
        user.submit({"name": "paused", "tasks": {"t": {"run": "true", "resources": SMALL}}})
        until(lambda: user.jobs_count() >= 3, "three jobs")
        why = until(lambda: "is paused" in (text := user.ffd("why", "paused")) and text, "the pause")
        assert "Permission denied" in " ".join(why.split()), why
        user.wait_until_nothing_is_left()
        assert user.jobs_count() == 3
        for path in temporary:
            path.chmod(0o1777)
        user.kill_daemon()
        user.start_daemon()
        assert user.wait("paused") == "succeeded"
        assert user.causes("paused") == {("t", 0): [""]}
        assert user.jobs_count() == 4
